- name: Create the credentials directory on the controller
  ansible.builtin.file:
    path: "{{ aegis_updates_credentials_dir }}"
    state: directory
    mode: "0700"
  delegate_to: localhost
  become: false
  when: aegis_updates_credentials_dir is not directory
