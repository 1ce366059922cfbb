# Runs _aegis_command, which restarts the daemon, on _aegis_target. Every host includes this file, so the others wait.
- ansible.builtin.import_tasks: require_all_hosts.yml

- name: Restart one daemon
  when: inventory_hostname == _aegis_target
  block:
    - ansible.builtin.import_tasks: read_config.yml

    # The state is not OK during a roll.
    - ansible.builtin.import_tasks: wait_until_ok.yml

    - name: Wait until the cluster can tolerate a restart of {{ _aegis_target }}
      ansible.builtin.command: >-
        {{ _aegis_cli }} cluster can-stop {{ _aegis_node | quote }} --wait --timeout {{ aegis_updates_timeout }}s
      changed_when: false
      register: _aegis_can_stop
      # 10 means that stopping the database would lose data. A restart of the daemon does not stop it.
      failed_when: _aegis_can_stop.rc not in [0, 10]
      # A cluster of one or two members loses its quorum during any restart, so can-stop never succeeds.
      when: (_aegis_status.stdout | from_json).nodes | length > 2

    - name: "{{ _aegis_operation }} on {{ _aegis_target }}"
      ansible.builtin.command: "{{ _aegis_command }}"
      changed_when: true

    - ansible.builtin.import_tasks: wait_until_ok.yml
