- name: Install or upgrade aegis-updates
  hosts: aegis
  become: true
  gather_facts: false
  roles:
    - aegis_updates
