# Internal values. The role's settings are in defaults/main.yml.
_aegis_cli: aegis-updates -o json
_aegis_config: /etc/aegis-updates/config.toml
_aegis_data_dir: /var/lib/aegis-updates
_aegis_login_file: /etc/aegis-updates/database.credentials
_aegis_has_login: "{{ aegis_updates_database_username | string | length > 0 }}"
_aegis_restart_marker: /run/aegis-updates-ansible.restart
_aegis_upgrade_marker: /run/aegis-updates-ansible.upgrade
_aegis_package_copy: /var/cache/aegis-updates.deb
_aegis_token_copy: /etc/aegis-updates/ansible-admin.token
_aegis_hosts: "{{ groups[aegis_updates_group] }}"
_aegis_members: >-
  {{ _aegis_hosts | map('extract', hostvars) | selectattr('_aegis_identity.stat.exists')
     | map(attribute='inventory_hostname') | list }}
# The host that runs cluster-wide commands: an existing member, or else the host that creates the cluster.
_aegis_primary: "{{ (_aegis_members + _aegis_hosts) | first }}"
_aegis_has_upgrade_begun: "{{ _aegis_members | map('extract', hostvars, '_aegis_may_be_upgraded') is any }}"
_aegis_backup_host: >-
  {{ _aegis_members | map('extract', hostvars) | selectattr('_aegis_has_binary')
     | map(attribute='inventory_hostname') | first | default('') }}
_aegis_retries: "{{ [aegis_updates_timeout | int // 2, 1] | max }}"
