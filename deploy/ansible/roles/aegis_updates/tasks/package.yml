- name: Copy the package
  ansible.builtin.copy:
    src: "{{ aegis_updates_package }}"
    dest: "{{ _aegis_package_copy }}"
    mode: "0644"

- name: Read the package's version
  ansible.builtin.command: dpkg-deb --field {{ _aegis_package_copy }} Version
  register: _aegis_wanted
  changed_when: false

- name: Read the installed version
  ansible.builtin.command: dpkg-query --show --showformat '${db:Status-Status} ${Version}' aegis-updates
  register: _aegis_installed
  changed_when: false
  failed_when: _aegis_installed.rc > 1

- name: Decide whether to install or upgrade
  ansible.builtin.set_fact:
    _aegis_action: >-
      {{ 'keep' if _aegis_installed.stdout == 'installed ' ~ _aegis_wanted.stdout
         else 'upgrade' if _aegis_installed.stdout.startswith('installed ') and _aegis_identity.stat.exists
         else 'install' }}

# The apt module needs python3-apt, which a host without a package mirror cannot install.
- name: Install the package
  ansible.builtin.command: apt-get install --yes {{ _aegis_package_copy }}
  environment:
    DEBIAN_FRONTEND: noninteractive
  when: _aegis_action == 'install'
  changed_when: true

- name: Start the daemon on existing members
  ansible.builtin.systemd:
    name: aegis-updates
    state: started
    enabled: true
  when: _aegis_identity.stat.exists

- name: Upgrade one host at a time
  ansible.builtin.include_tasks: restart.yml
  loop: "{{ _aegis_hosts }}"
  loop_control:
    loop_var: _aegis_target
  when: hostvars[_aegis_target]._aegis_action | default('') == 'upgrade'
  vars:
    _aegis_operation: Upgrade the package
    # The package restarts the daemon.
    _aegis_command: apt-get install --yes {{ _aegis_package_copy }}
