# A missing host may be the only member, so `cluster init` would create a second cluster. It may also be a host whose
# upgrade or restart just failed, so restarting the next daemon could lose the quorum.
- name: Require every host of the cluster
  ansible.builtin.assert:
    that: _aegis_hosts | difference(ansible_play_batch) | length == 0
    fail_msg: >-
      Stopped because these hosts failed, are unreachable, or are excluded by --limit or serial:
      {{ _aegis_hosts | difference(ansible_play_batch) | join(', ') }}.
      Run the playbook again on the whole {{ aegis_updates_group }} group.
    quiet: true
