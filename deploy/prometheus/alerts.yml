# What an on-call person should hear of. Each daemon tells of its own host; what the cluster waits for, its leader.
groups:
  - name: aegis-updates
    rules:
      - alert: AegisUpdatesNeedsPerson
        expr: max(aegis_updates_needs_person) > 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: Something stays as it is until a person does something
          description: "`aegis-updates status` says what, and what to type."
      - alert: AegisUpdatesNoLeader
        expr: max(aegis_updates_has_leader) == 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: The daemons have no majority
          description: Databases go on as they are, and no plan does. `aegis-updates status` on any host names who is silent.
      - alert: AegisUpdatesDaemonDown
        expr: up{job="aegis-updates"} == 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "The daemon at {{ $labels.instance }} is silent"
          description: "Its database is looked after by nobody: `systemctl start aegis-updates` there."
      - alert: AegisNodeOutOfBalancer
        expr: aegis_updates_node_in_balancer == 0 unless on() aegis_updates_plan_status{kind="drain"}
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.node }} has taken no requests for a quarter of an hour"
          description: "`aegis-updates explain` says what it waits for."
      - alert: AegisTwoVersions
        expr: count(count by (version) (aegis_updates_node_info)) > 1
        for: 1h
        labels: { severity: ticket }
        annotations:
          summary: The nodes have run different versions for an hour
          description: "`aegis-updates status` has the commands that lead to one."
      - alert: AegisUpdatesDiskLow
        expr: aegis_updates_disk_free_bytes < 2e9
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.node }} has little room for releases and backups"
          description: A roll is refused before it begins where the room is not enough.
      - alert: AegisUpdatesCertificateEnds
        expr: aegis_updates_certificate_expiry_seconds < 14 * 86400
        labels: { severity: ticket }
        annotations:
          summary: "The API's certificate at {{ $labels.instance }} ends within two weeks"
          description: Replace its files; the daemon reads them again by itself.
      - alert: AegisUpdatesTokenEnds
        expr: min(aegis_updates_token_expiry_seconds) < 7 * 86400
        labels: { severity: ticket }
        annotations:
          summary: A token ends within a week
          description: "`aegis-updates token list` says whose, and `aegis-updates token rotate ID` renews it."
