- name: Create the cluster
  ansible.builtin.command: "{{ _aegis_cli }} cluster init --save-token {{ _aegis_token_copy }}"
  register: _aegis_init
  changed_when: _aegis_init.rc == 0 and (_aegis_init.stdout | from_json).changed
  when: inventory_hostname == _aegis_primary and _aegis_members | length == 0

# The token stays on the host until the controller has it, so an interrupted run does not lose it.
- name: Check for an admin token on the host
  ansible.builtin.stat:
    path: "{{ _aegis_token_copy }}"
    get_checksum: false
  register: _aegis_token_file

- name: Move the admin token to the controller
  when: _aegis_token_file.stat.exists
  block:
    - ansible.builtin.import_tasks: credentials_dir.yml

    - name: Read the admin token
      ansible.builtin.slurp:
        src: "{{ _aegis_token_copy }}"
      register: _aegis_admin_token
      no_log: true

    - name: Save the admin token on the controller
      ansible.builtin.copy:
        content: "{{ _aegis_admin_token.content | b64decode }}"
        dest: "{{ aegis_updates_credentials_dir }}/admin.token"
        mode: "0600"
        backup: true
      delegate_to: localhost
      become: false
      no_log: true

    - name: Delete the admin token from the host
      ansible.builtin.file:
        path: "{{ _aegis_token_copy }}"
        state: absent

- name: Start the first daemon
  ansible.builtin.systemd:
    name: aegis-updates
    state: started
    enabled: true
  when: inventory_hostname == _aegis_primary

- name: Wait for a quorum
  ansible.builtin.command: "{{ _aegis_cli }} cluster members"
  register: _aegis_membership
  until: _aegis_membership.rc == 0
  retries: "{{ _aegis_retries }}"
  delay: 2
  changed_when: false
  when: inventory_hostname == _aegis_primary

- ansible.builtin.import_tasks: require_all_hosts.yml

- name: Join the new hosts
  when: new_hosts | length > 0
  vars:
    new_hosts: "{{ _aegis_hosts | difference(_aegis_members + [_aegis_primary]) }}"
    token: "{{ hostvars[_aegis_primary]._aegis_join_token.stdout | from_json }}"
  # no_log also hides errors. These commands therefore never fail, and a separate task reports their errors.
  block:
    - name: Create a reusable join token
      ansible.builtin.command: "{{ _aegis_cli }} cluster join-token --reusable --ttl 15m"
      register: _aegis_join_token
      changed_when: _aegis_join_token.rc == 0
      failed_when: false
      no_log: true
      when: inventory_hostname == _aegis_primary

    - name: Require the join token
      ansible.builtin.assert:
        that: token.success
        fail_msg: "Failed to create a join token on {{ _aegis_primary }}: {{ token.error | default('') }}"
        quiet: true

    - name: Join the cluster
      ansible.builtin.command:
        cmd: "{{ _aegis_cli }} cluster join --join-token-file -"
        stdin: "{{ token.secret }}"
      register: _aegis_join
      changed_when: _aegis_join.rc == 0 and (_aegis_join.stdout | from_json).changed
      failed_when: false
      no_log: true
      throttle: 1
      when: inventory_hostname in new_hosts

    - name: Require the join to succeed
      ansible.builtin.assert:
        that: _aegis_join.rc == 0
        fail_msg: "Failed to join the cluster: {{ _aegis_join.stderr }}"
        quiet: true
      when: inventory_hostname in new_hosts

    - name: Start the daemon
      ansible.builtin.systemd:
        name: aegis-updates
        state: started
        enabled: true
  always:
    - name: Revoke the join token
      ansible.builtin.command: "{{ _aegis_cli }} token revoke {{ token.id }} --yes"
      register: _aegis_revoke
      until: _aegis_revoke.rc == 0
      retries: "{{ _aegis_retries }}"
      delay: 2
      changed_when: true
      when: inventory_hostname == _aegis_primary and token.success
