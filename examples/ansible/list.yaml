# Builds the allow-list. Each node reports its own id, because a compromised node could report false ids for its peers.
- name: Read each node's id
  ansible.builtin.command: dpr peers --json
  register: peers
  changed_when: false

- name: Collect the ids
  ansible.builtin.set_fact:
    allow: >-
      {{ groups.dpr | map('extract', hostvars, ['peers', 'stdout']) | map('from_json') | map('selectattr', 'self')
      | map('first') | map(attribute='id') | sort }}

- name: Save the allow-list next to the inventory
  ansible.builtin.copy:
    content: "{{ {'allow': allow} | to_nice_yaml }}"
    dest: '{{ inventory_dir }}/group_vars/dpr/allow.yaml'
    mode: '0644'
  delegate_to: localhost
  become: false
  run_once: true
