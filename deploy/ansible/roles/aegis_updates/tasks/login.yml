# Runs after `adopt` has written the configuration.
- name: Set database.credentials_file
  ansible.builtin.lineinfile:
    path: "{{ _aegis_config }}"
    regexp: '^\s*credentials_file\s*='
    insertafter: '^\[database\]'
    line: credentials_file = "{{ _aegis_login_file }}"
    validate: aegis-updates config check --config %s
  register: _aegis_login_key

# The daemon reads the key only when it starts. The marker outlasts an interrupted run, unlike a handler.
- name: Record that the daemon needs a restart
  ansible.builtin.copy:
    content: ""
    dest: "{{ _aegis_restart_marker }}"
    mode: "0600"
  when: _aegis_login_key.changed and _aegis_identity.stat.exists
