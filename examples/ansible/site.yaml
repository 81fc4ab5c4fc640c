- name: Install the package, the cluster key and the configuration
  hosts: dpr
  become: true
  gather_facts: false
  any_errors_fatal: true
  vars:
    package: "{{ query('fileglob', '../../packages/dpr_*_amd64.deb') | sort | last }}"
    key_holder: "{{ keys.results | selectattr('stat.exists') | map(attribute='item') | first | default(first[0]) }}"
  tasks:
    - name: Copy the package
      ansible.builtin.copy: { src: '{{ package }}', dest: /var/cache/dpr.deb, mode: '0644' }

    - name: Install the package without restarting the daemon
      ansible.builtin.apt: { deb: /var/cache/dpr.deb, policy_rc_d: 101 }

    - name: Install WireGuard for the tunnels of node-IP mode
      ansible.builtin.apt: { name: wireguard-tools }
      when: published is not defined

    - name: Find a node that has the cluster key
      ansible.builtin.stat: { path: /etc/dpr/cluster.key }
      delegate_to: '{{ item }}'
      loop: '{{ first }}'
      run_once: true
      register: keys

    - name: Generate the cluster key if none exists
      ansible.builtin.command: { cmd: dpr init --key-only, creates: /etc/dpr/cluster.key }
      delegate_to: '{{ key_holder }}'
      run_once: true

    - name: Read the cluster key
      ansible.builtin.slurp: { src: /etc/dpr/cluster.key }
      delegate_to: '{{ key_holder }}'
      run_once: true
      register: key
      no_log: true

    - name: Create /etc/dpr
      ansible.builtin.file: { path: /etc/dpr, state: directory, mode: '0755' }

    - name: Copy the cluster key to all nodes
      ansible.builtin.copy: { content: '{{ key.content | b64decode }}', dest: /etc/dpr/cluster.key, mode: '0600' }
      no_log: true

    - name: Write the configuration
      ansible.builtin.include_tasks: configuration.yaml

    - name: Enable and start the systemd units
      ansible.builtin.systemd: { name: '{{ item }}', state: started, enabled: true }
      loop: [dpr, dpr-shutdown]

    - name: Add new nodes to the allow-list, if there is one
      ansible.builtin.include_tasks: '{{ item }}'
      loop: [list.yaml, configure.yaml]
      when: allow is defined

    - name: Read the installed version
      ansible.builtin.command: dpr version
      register: installed
      changed_when: false

    - name: Read the running version
      ansible.builtin.command: dpr status --json
      register: status
      changed_when: false

- name: Apply the changes, one node at a time
  hosts: dpr
  become: true
  gather_facts: false
  serial: 1
  tasks:
    - name: Reload the configuration
      ansible.builtin.command: dpr node reload --json
      # An older daemon would reject the keys of the new version.
      when: (status.stdout | from_json).version == installed.stdout.split()[1]
      register: reload
      changed_when: (reload.stdout | from_json).changed != []
      failed_when: reload.rc not in [0, 54] # 54: some changed keys need a restart

    - name: Check that the daemon would start again
      ansible.builtin.command: /usr/lib/dpr/current/host check
      when: reload is skipped or reload.rc == 54
      register: check
      changed_when: false

    - name: Restart the daemon if the configuration or version requires it
      ansible.builtin.systemd: { name: dpr, state: restarted }
      when: reload is skipped or reload.rc == 54

    - name: Wait until all nodes are alive and the cluster has settled
      ansible.builtin.command: dpr status --wait --nodes {{ groups.dpr | length }} --timeout 2min
      changed_when: false
