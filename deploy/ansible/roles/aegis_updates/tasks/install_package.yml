# The apt module needs python3-apt, which a host without a package mirror cannot install. apt-get refuses to run until
# dpkg has finished an interrupted installation.
- name: Install the package
  ansible.builtin.shell: dpkg --configure --pending && apt-get install --yes {{ _aegis_package_copy }}
  environment:
    DEBIAN_FRONTEND: noninteractive
    LC_ALL: C.UTF-8
  register: _aegis_install
  # The apt-get of an interrupted run may still hold dpkg's lock.
  until: _aegis_install.rc == 0 or ' lock' not in _aegis_install.stderr
  retries: "{{ _aegis_retries }}"
  delay: 2
  changed_when: true
