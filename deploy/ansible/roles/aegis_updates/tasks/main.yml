- name: Check the arguments
  ansible.builtin.assert:
    that:
      - aegis_updates_package | length > 0
      - not ansible_check_mode
    fail_msg: Set aegis_updates_package to the path of the .deb file, and run without --check.
    quiet: true

- name: Check the login's variables
  ansible.builtin.assert:
    that: _aegis_has_login | bool == (aegis_updates_database_password | string | length > 0)
    fail_msg: Set both aegis_updates_database_username and aegis_updates_database_password, or neither.
    quiet: true

- name: Check whether the host is a member
  ansible.builtin.stat:
    path: "{{ _aegis_data_dir }}/member.json"
    get_checksum: false
  register: _aegis_identity

- ansible.builtin.import_tasks: require_all_hosts.yml
- ansible.builtin.import_tasks: package.yml
- ansible.builtin.import_tasks: adopt.yml
- ansible.builtin.import_tasks: require_all_hosts.yml
- ansible.builtin.import_tasks: cluster.yml
- ansible.builtin.import_tasks: require_all_hosts.yml
- ansible.builtin.import_tasks: settings.yml
