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

- name: Compare the versions
  ansible.builtin.set_fact:
    _aegis_needs_package: "{{ _aegis_installed.stdout != 'installed ' ~ _aegis_wanted.stdout }}"
    _aegis_has_binary: "{{ state not in ['', 'not-installed', 'config-files'] }}"
    # If dpkg was interrupted while it replaced the files, it still reports the previous version.
    _aegis_may_be_upgraded: "{{ version == _aegis_wanted.stdout or state == 'half-installed' }}"
  vars:
    state: "{{ _aegis_installed.stdout.partition(' ')[0] }}"
    version: "{{ _aegis_installed.stdout.partition(' ')[2] }}"

- ansible.builtin.import_tasks: require_all_hosts.yml
- ansible.builtin.import_tasks: upgrade.yml

- ansible.builtin.import_tasks: install_package.yml
  when: not _aegis_identity.stat.exists and _aegis_needs_package
