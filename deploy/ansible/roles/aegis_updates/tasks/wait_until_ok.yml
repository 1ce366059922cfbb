- name: Wait until the cluster's state is OK
  ansible.builtin.command: "{{ _aegis_cli }} status --check"
  register: _aegis_status
  until: _aegis_status.rc == 0
  retries: "{{ _aegis_retries }}"
  delay: 2
  changed_when: false
  ignore_errors: true # The next task reports the state.

- name: Require the state to be OK
  ansible.builtin.assert:
    that: _aegis_status.rc == 0
    fail_msg: >-
      The cluster is not OK after {{ aegis_updates_timeout }} seconds
      ({{ [status.verdict | default(''), status.headline | default(status.error | default(''))] | select | join(': ') }}).
      Run `aegis-updates explain` on {{ inventory_hostname }}, and run the playbook again when the state is OK.
    quiet: true
  vars:
    status: "{{ _aegis_status.stdout | default('{}', true) | from_json }}"
