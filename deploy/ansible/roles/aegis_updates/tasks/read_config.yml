- name: Read the configuration
  ansible.builtin.command: "{{ _aegis_cli }} config show"
  register: _aegis_shown
  changed_when: false

# `config show` returns TOML, which ansible.builtin cannot parse.
- name: Extract the node's name and addresses
  ansible.builtin.set_fact:
    _aegis_node: "{{ toml | regex_findall('(?ms)^\\[node\\]$.*?^name = \"(.*?)\"') | first }}"
    _aegis_api: "{{ toml | regex_findall('(?m)^api = \"(.*)\"') | first }}"
    _aegis_member_host: "{{ toml | regex_findall('(?m)^members = \"(.*):[0-9]+\"') | first }}"
  vars:
    toml: "{{ (_aegis_shown.stdout | from_json).output }}"
