- ansible.builtin.import_tasks: require_all_hosts.yml

# `adopt` prefers this file to the login in the database's environment.
- name: Store the database login
  when: _aegis_has_login | bool
  block:
    - name: Create the configuration directory
      ansible.builtin.command:
        cmd: install -d -m 755 {{ _aegis_login_file | dirname }}
        creates: "{{ _aegis_login_file | dirname }}"

    - name: Write the credentials file
      ansible.builtin.copy:
        content: "{{ aegis_updates_database_username }}\n{{ aegis_updates_database_password }}\n"
        dest: "{{ _aegis_login_file }}"
        mode: "0600"
      no_log: true

# Members are skipped, because their database can be stopped for a roll.
- name: Prepare a new host
  when: not _aegis_identity.stat.exists
  block:
    - name: Adopt the database
      ansible.builtin.command: "{{ _aegis_cli }} adopt --yes"
      register: _aegis_adopt
      changed_when: _aegis_adopt.rc == 0 and (_aegis_adopt.stdout | from_json).changed

    - name: Require one database on the host
      ansible.builtin.assert:
        that: (_aegis_adopt.stdout | from_json).configs == [_aegis_config]
        fail_msg: This role supports one database on each host. See docs/getting-started/one-machine.md.
        quiet: true

- ansible.builtin.import_tasks: login.yml
  when: _aegis_has_login | bool

# On a member, only the login is checked.
- name: Check the host
  when: not _aegis_identity.stat.exists or _aegis_has_login | bool
  block:
    - name: Run doctor
      ansible.builtin.command: "{{ _aegis_cli }} doctor"
      register: _aegis_doctor
      changed_when: false
      failed_when: _aegis_doctor.rc not in [0, 78]

    - name: Require doctor's checks to pass
      ansible.builtin.assert:
        that: failures | length == 0
        fail_msg: "doctor failed: {% for check in failures %}{{ check.name }}: {{ check.message }}. {% endfor %}"
        quiet: true
      vars:
        failures: >-
          {{ (_aegis_doctor.stdout | from_json).checks | selectattr('status', 'eq', 'fail')
             | selectattr('name', 'match', 'login$' if _aegis_identity.stat.exists else '.')
             | rejectattr('name', 'in', aegis_updates_doctor_ignore) | list }}

- ansible.builtin.import_tasks: read_config.yml

- name: Configure TLS
  when: aegis_updates_tls | bool
  block:
    - name: Add the tls table
      ansible.builtin.lineinfile:
        path: "{{ _aegis_config }}"
        regexp: '^\[tls\]'
        line: "[tls]"
        validate: aegis-updates config check --config %s

    - name: Move the API from loopback to the member address
      ansible.builtin.lineinfile:
        path: "{{ _aegis_config }}"
        regexp: '^api\s*='
        insertafter: '^\[listen\]'
        line: api = "{{ _aegis_member_host }}:{{ _aegis_api.split(':') | last }}"
        validate: aegis-updates config check --config %s
      when: _aegis_api.startswith(('127.', '[::1]'))
