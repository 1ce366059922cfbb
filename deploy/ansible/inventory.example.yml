aegis:
  hosts:
    db1:
      ansible_host: 10.0.0.1
    db2:
      ansible_host: 10.0.0.2
    db3:
      ansible_host: 10.0.0.3
  vars:
    # Pipelining keeps the join token out of Ansible's temporary files on the hosts.
    ansible_pipelining: true
    aegis_updates_package: "{{ inventory_dir }}/aegis-updates_0.8.0_amd64.deb"
    aegis_updates_tls: true
    # If Aegis has users:
    # aegis_updates_database_username: admin
    # aegis_updates_database_password: "{{ vault_aegis_password }}"
    aegis_updates_url_allow:
      - https://releases.example.com/
      - upload://
