# Alert rules for aegis-updates. Each daemon reports its own host. Only the leader reports what the cluster is waiting for.
groups:
  - name: aegis-updates
    rules:
      - alert: AegisUpdatesNeedsPerson
        expr: max(aegis_updates_needs_person) > 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: aegis-updates needs an operator
          description: "Run `aegis-updates status` to see the problem and the suggested commands."
      - alert: AegisNodeDataLost
        expr: aegis_updates_node_data_lost > 0
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.node }} lost data, or may have"
          description: "Run `aegis-updates status` to see what was lost. The alert lasts until you run `aegis-updates node acknowledge-loss {{ $labels.node }}`."
      # The delay lets an automatic rollback restore the data first.
      - alert: AegisNodeDataMissing
        expr: aegis_updates_node_data_missing > 0
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.node }} is not ready because data is missing"
          description: "Run `aegis-updates status` for the commands that restore the data or accept its loss."
      - alert: AegisUpdatesNoLeader
        expr: max(aegis_updates_has_leader) == 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: The aegis-updates daemons have no leader
          description: The databases keep running, but plans cannot progress. Run `aegis-updates status` on any host to list the unreachable daemons.
      # Every daemon exports this gauge, so it is absent both if all targets are down and if they are gone.
      - alert: AegisUpdatesAllDaemonsDown
        expr: absent(aegis_updates_has_leader)
        for: 2m
        labels: { severity: page }
        annotations:
          summary: Prometheus receives no metrics from any aegis-updates daemon
          description: Run `systemctl status aegis-updates` on each host. If the daemons are running, check the scrape targets and their token.
      - alert: AegisUpdatesHistoryDiverged
        expr: max(aegis_updates_history_diverged) > 0
        labels: { severity: page }
        annotations:
          summary: The aegis-updates daemons have different histories
          description: The databases keep running, but no plan runs. Run `aegis-updates status` and follow docs/runbooks/no-quorum.md.
      - alert: AegisUpdatesDaemonDown
        expr: up{job="aegis-updates"} == 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "The daemon at {{ $labels.instance }} is unreachable"
          description: "The database on that host is not being monitored and cannot be updated. Run `systemctl start aegis-updates` there."
      - alert: AegisNodeOutOfBalancer
        expr: aegis_updates_node_in_balancer == 0 unless on() aegis_updates_plan_status{kind="drain"}
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.node }} has been drained or not ready for 15 minutes"
          description: "Run `aegis-updates explain` to see what the node is waiting for."
      - alert: AegisTwoVersions
        expr: count(count by (version) (aegis_updates_node_info)) > 1
        for: 1h
        labels: { severity: ticket }
        annotations:
          summary: The nodes have been running different versions for an hour
          description: "Run `aegis-updates status` for the commands that return the cluster to one version."
      # Also fires for a node that has never had a backup, such as a replacement, once any other node has had one.
      - alert: AegisNodeBackupOverdue
        expr: >-
          aegis_updates_node_in_balancer
          unless on(node) (time() - aegis_updates_node_last_backup_timestamp_seconds < 30 * 3600)
          and on() aegis_updates_node_last_backup_timestamp_seconds
        for: 2h
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.node }} has no backup from the last 30 hours"
          description: Run `systemctl status aegis-updates-backup.timer aegis-updates-backup.service` on that host, and see docs/guides/backups.md.
      - alert: AegisUpdatesDiskLow
        expr: aegis_updates_disk_free_bytes < 2e9
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.node }} is low on disk space for releases and previous binaries"
          description: Free up disk space. A roll does not start if a host has too little.
      - alert: AegisUpdatesCertificateExpiring
        # AegisUpdatesCertificateEnds takes over for the API certificate's last 14 days.
        expr: >-
          aegis_updates_certificate_expiry_timestamp_seconds - time() < 30 * 86400
          unless label_replace(aegis_updates_certificate_expiry_seconds < 14 * 86400, "certificate", "api", "job", ".*")
        labels: { severity: ticket }
        annotations:
          summary: "The {{ $labels.certificate }} certificate at {{ $labels.instance }} expires within 30 days, or has expired"
          description: Run `aegis-updates status` on that host and follow docs/runbooks/no-quorum.md.
      - alert: AegisUpdatesCertificateEnds
        expr: aegis_updates_certificate_expiry_seconds < 14 * 86400
        labels: { severity: ticket }
        annotations:
          summary: "The API certificate at {{ $labels.instance }} expires within 14 days"
          description: Replace the certificate and key files. The daemon reloads them automatically.
      - alert: AegisUpdatesTokenEnds
        expr: min(aegis_updates_token_expiry_seconds) < 7 * 86400
        labels: { severity: ticket }
        annotations:
          summary: An API token expires within 7 days
          description: "Run `aegis-updates token list` to find the token and `aegis-updates token rotate ID` to renew it."
      - alert: AegisUpdatesRepositoryEnds
        expr: min by (role) (aegis_updates_repository_expiry_seconds) < 30 * 86400
        labels: { severity: ticket }
        annotations:
          summary: "The {{ $labels.role }} metadata of the release repository expires within 30 days"
          description: Run `aegis-updates status` for the command that the publisher must run.
