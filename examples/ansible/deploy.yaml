# Restarts the backend server on every node without losing requests. The nodes take turns by themselves, so the play
# needs no `serial`. A bad release stops at the first node: that node stays drained, and the others exit with 102.
- name: Deploy the backend server
  hosts: dpr
  become: true
  gather_facts: false
  any_errors_fatal: true
  vars:
    deploy_command: systemctl restart nginx
    # Connections that are still open after this time are cut by the restart.
    drain_timeout: 60s
  tasks:
    # Add the tasks that copy the new release here. They must not restart the server.

    - name: Drain, run the command, wait until healthy, and undrain
      ansible.builtin.command: dpr node deploy --timeout {{ drain_timeout }} -- {{ deploy_command }}
      changed_when: true
