# A node that just joined may not have reported to the leader yet.
- name: Arm the node
  ansible.builtin.command: "{{ _aegis_cli }} node arm {{ _aegis_node | quote }}"
  register: _aegis_arm
  until: _aegis_arm.rc == 0
  retries: "{{ _aegis_retries }}"
  delay: 2
  changed_when: _aegis_arm.rc == 0 and (_aegis_arm.stdout | from_json).changed

- name: Set the release sources
  ansible.builtin.command: "{{ _aegis_cli }} cluster set --url-allow {{ aegis_updates_url_allow | join(',') | quote }}"
  register: _aegis_set
  changed_when: _aegis_set.rc == 0 and (_aegis_set.stdout | from_json).changed
  when: inventory_hostname == _aegis_primary and aegis_updates_url_allow | length > 0

- name: Apply TLS
  when: aegis_updates_tls | bool
  block:
    # Unlike a handler, this also finds a restart that an interrupted run did not perform.
    - name: Read the members' API addresses
      ansible.builtin.command: "{{ _aegis_cli }} cluster members"
      register: _aegis_membership
      changed_when: false

    - name: Decide whether the daemon needs a restart
      ansible.builtin.set_fact:
        _aegis_is_plaintext: >-
          {{ (_aegis_membership.stdout | from_json).members | selectattr('node', 'eq', _aegis_node)
             | selectattr('api', 'match', 'http://') | list | length > 0 }}

    - name: Restart one daemon at a time
      ansible.builtin.include_tasks: restart.yml
      loop: "{{ _aegis_hosts }}"
      loop_control:
        loop_var: _aegis_target
      when: hostvars[_aegis_target]._aegis_is_plaintext | default(false)
      vars:
        _aegis_operation: Enable TLS
        _aegis_command: systemctl restart aegis-updates

    - name: Fetch the cluster's CA certificate
      ansible.builtin.fetch:
        src: "{{ _aegis_data_dir }}/tls/ca.pem"
        dest: "{{ aegis_updates_credentials_dir }}/ca.pem"
        flat: true
      when: inventory_hostname == _aegis_primary

- name: Check whether the daemon needs a restart to use the login
  ansible.builtin.stat:
    path: "{{ _aegis_restart_marker }}"
    get_checksum: false
  register: _aegis_pending_restart

- name: Apply the login on one host at a time
  ansible.builtin.include_tasks: restart.yml
  loop: "{{ _aegis_hosts }}"
  loop_control:
    loop_var: _aegis_target
  when: hostvars[_aegis_target]._aegis_pending_restart.stat.exists | default(false)
  vars:
    _aegis_operation: Apply the login
    _aegis_command: sh -c 'systemctl restart aegis-updates && rm {{ _aegis_restart_marker }}'

- ansible.builtin.import_tasks: require_all_hosts.yml
