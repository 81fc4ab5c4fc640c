# Applies changes to the allow-list and the cluster keys. These need no restart, so all nodes can reload at once.
- name: Update the configuration file
  ansible.builtin.include_tasks: configuration.yaml

- name: Reload the configuration
  ansible.builtin.command: dpr node reload --json
  register: reload
  changed_when: (reload.stdout | from_json).changed != []
  failed_when: reload.rc not in [0, 54] # 54: other changed keys need a restart
