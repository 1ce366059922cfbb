# Checks and backs up a cluster in which no member is upgraded yet. _aegis_backup_host runs the commands.
- name: Start the daemons before the upgrade
  ansible.builtin.systemd:
    name: aegis-updates
    state: started
  when: _aegis_identity.stat.exists and _aegis_has_binary

- name: Check and back up the cluster
  when: inventory_hostname == _aegis_backup_host
  block:
    # The state is not OK during any plan. That includes a hard fork, which an upgrade would roll back.
    - ansible.builtin.import_tasks: wait_until_ok.yml

    # The backup contains token hashes, and may contain a password. no_log also hides errors, so the next task reports them.
    - name: Back up the cluster state
      ansible.builtin.command:
        cmd: aegis-updates cluster backup --timeout {{ aegis_updates_timeout }}s
        strip_empty_ends: false
      register: _aegis_backup
      changed_when: _aegis_backup.rc == 0
      failed_when: false
      no_log: true

    - name: Require the backup
      ansible.builtin.assert:
        that: _aegis_backup.rc == 0
        fail_msg: "Failed to back up the cluster state, so no host was upgraded: {{ _aegis_backup.stderr }}"
        quiet: true

    - ansible.builtin.import_tasks: credentials_dir.yml

    - name: Save the backup on the controller
      ansible.builtin.copy:
        content: "{{ _aegis_backup.stdout | string }}"
        dest: "{{ aegis_updates_credentials_dir }}/before-{{ _aegis_wanted.stdout }}-{{ now(true, '%Y%m%dT%H%M%SZ') }}.backup"
        mode: "0600"
        force: false
      delegate_to: localhost
      become: false
      no_log: true

- ansible.builtin.import_tasks: require_all_hosts.yml
