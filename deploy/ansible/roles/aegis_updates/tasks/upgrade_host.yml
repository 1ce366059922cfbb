# Upgrades _aegis_target. Every host includes this file, so the others wait. If the new daemon does not start, they stop.
- name: Upgrade one host
  when: inventory_hostname == _aegis_target
  block:
    - ansible.builtin.import_tasks: install_package.yml
      when: _aegis_needs_package

    # The package restarts the daemon, unless it was stopped or the host's policy-rc.d forbids that.
    - name: Check that the daemon runs the installed binary
      ansible.builtin.shell: >-
        systemctl is-active aegis-updates &&
        test "/proc/$(systemctl show --value -p MainPID aegis-updates)/exe" -ef /usr/bin/aegis-updates
      register: _aegis_runs_package
      changed_when: false
      failed_when: false

    - name: Restart the daemon
      ansible.builtin.systemd:
        name: aegis-updates
        state: restarted
      when: _aegis_runs_package.rc != 0

- ansible.builtin.import_tasks: require_all_hosts.yml
