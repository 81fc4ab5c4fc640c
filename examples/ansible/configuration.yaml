# Writes a node's configuration. While expel.yaml rotates the cluster key, the node accepts the old and the new key.
- name: Find additional cluster keys
  ansible.builtin.find: { paths: /etc/dpr, patterns: [cluster.key.old, cluster.key.next] }
  register: other_keys

- name: Write the configuration
  ansible.builtin.template:
    src: config.yaml.j2
    dest: /etc/dpr/config.yaml
    mode: '0644'
    validate: dpr config check %s
