# Disconnects every node that is not in hosts.yaml, and rotates the cluster key. If interrupted, run the playbook again.
- name: Allow only the nodes in the inventory
  hosts: dpr
  become: true
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Build the allow-list
      ansible.builtin.include_tasks: list.yaml

    - name: Apply the allow-list
      ansible.builtin.include_tasks: configure.yaml

- name: Rotate the cluster key in three steps
  hosts: dpr
  become: true
  gather_facts: false
  any_errors_fatal: true
  vars:
    next: /etc/dpr/cluster.key.next
    old: /etc/dpr/cluster.key.old
    key_holder: "{{ keys.results | selectattr('stat.exists') | map(attribute='item') | first | default(groups.dpr[0]) }}"
  tasks:
    - name: Find a new key left by an interrupted run
      ansible.builtin.stat: { path: '{{ next }}' }
      delegate_to: '{{ item }}'
      loop: '{{ groups.dpr }}'
      run_once: true
      register: keys

    - name: Generate the new key if none exists
      ansible.builtin.shell:
        cmd: dpr init --key-only --dir /etc/dpr/next && mv /etc/dpr/next/cluster.key {{ next }} && rmdir /etc/dpr/next
        creates: '{{ next }}'
      delegate_to: '{{ key_holder }}'
      run_once: true

    - name: Read the new key
      ansible.builtin.slurp: { src: '{{ next }}' }
      delegate_to: '{{ key_holder }}'
      run_once: true
      register: key
      no_log: true

    - name: Copy the new key to all nodes
      ansible.builtin.copy: { content: '{{ key.content | b64decode }}', dest: '{{ next }}', mode: '0600' }
      no_log: true

    - name: Accept the new key on all nodes
      ansible.builtin.include_tasks: configure.yaml

    - name: Save the old key
      ansible.builtin.command: { cmd: 'cp -p /etc/dpr/cluster.key {{ old }}', creates: '{{ old }}' }

    - name: Make the new key the primary key
      ansible.builtin.copy: { src: '{{ next }}', dest: /etc/dpr/cluster.key, mode: '0600', remote_src: true }

    - name: Reload with the old key still accepted
      ansible.builtin.include_tasks: configure.yaml

    - name: Delete the old key and the temporary key file
      ansible.builtin.file: { path: '{{ item }}', state: absent }
      loop: ['{{ old }}', '{{ next }}']

    - name: Reload to reject the old key
      ansible.builtin.include_tasks: configure.yaml
