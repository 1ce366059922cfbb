# Brings every member to the package's version, and starts its daemon.
#
# Members of different cluster versions cannot work together. From the first host to the last, the cluster may therefore
# be split and have no quorum, so no task in between may depend on it.

- ansible.builtin.import_tasks: prepare_upgrade.yml
  when: not _aegis_has_upgrade_begun | bool

# The marker outlasts an interrupted run, which may leave nothing to install.
- name: Record that the host has an unfinished upgrade
  ansible.builtin.copy:
    content: ""
    dest: "{{ _aegis_upgrade_marker }}"
    mode: "0600"
  when: _aegis_identity.stat.exists and not _aegis_may_be_upgraded

- name: Check for an unfinished upgrade
  ansible.builtin.stat:
    path: "{{ _aegis_upgrade_marker }}"
    get_checksum: false
  register: _aegis_unfinished

- ansible.builtin.import_tasks: require_all_hosts.yml

- name: Upgrade one host at a time
  ansible.builtin.include_tasks: upgrade_host.yml
  loop: "{{ _aegis_members }}"
  loop_control:
    loop_var: _aegis_target
  when: hostvars[_aegis_target]._aegis_needs_package or hostvars[_aegis_target]._aegis_unfinished.stat.exists

- name: Start the daemon on existing members
  ansible.builtin.systemd:
    name: aegis-updates
    state: started
    enabled: true
  when: _aegis_identity.stat.exists

- name: Finish the upgrade
  when: _aegis_unfinished.stat.exists
  block:
    - ansible.builtin.import_tasks: wait_until_ok.yml

    - name: Record that the upgrade is finished
      ansible.builtin.file:
        path: "{{ _aegis_upgrade_marker }}"
        state: absent

- ansible.builtin.import_tasks: require_all_hosts.yml
