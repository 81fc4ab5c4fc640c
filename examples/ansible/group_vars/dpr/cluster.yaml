# Shared by all playbooks. Only the first three nodes are seeds, so adding a node does not change the seed list.
first: '{{ groups.dpr[:3] }}'
seeds: "{{ first | map('extract', hostvars, 'node_address') | map('regex_replace', '$', ':7600') }}"
