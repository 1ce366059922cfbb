# Cases for deploy/prometheus/alerts.yml, which alerts.rs runs with `promtool test rules`.
# Each alert maps its cases to their input series, in promtool's notation with one sample a minute from time 0.
# A case is evaluated at the time `at`.

AegisUpdatesNeedsPerson:
  severity: page
  at: 1m
  firing:
    lasting:
      aegis_updates_needs_person: "1 1"
  quiet:
    brief:
      aegis_updates_needs_person: "0 1"

AegisNodeDataLost:
  severity: page
  at: 1m
  firing:
    lost:
      aegis_updates_node_data_lost{node="db1"}: "0 1"
  quiet:
    acknowledged:
      aegis_updates_node_data_lost{node="db1"}: "1 0"

AegisNodeDataMissing:
  severity: page
  at: 5m
  firing:
    lasting:
      aegis_updates_node_data_missing{node="db1"}: "1x5"
  quiet:
    brief:
      aegis_updates_node_data_missing{node="db1"}: "0 1x4"

AegisUpdatesNoLeader:
  severity: page
  at: 1m
  firing:
    no leader:
      aegis_updates_has_leader{instance="a"}: "0 0"
      aegis_updates_has_leader{instance="b"}: "0 0"
  quiet:
    one member is cut off:
      aegis_updates_has_leader{instance="a"}: "0 0"
      aegis_updates_has_leader{instance="b"}: "1 1"

AegisUpdatesAllDaemonsDown:
  severity: page
  at: 3m
  firing:
    targets down:
      up{job="aegis-updates",instance="a"}: "1 0 0 0"
      aegis_updates_has_leader{instance="a"}: "1 stale"
    targets gone:
      up{job="aegis-updates",instance="a"}: "1 stale"
      aegis_updates_has_leader{instance="a"}: "1 stale"
    never scraped: {}
  quiet:
    one daemon is left:
      aegis_updates_has_leader{instance="a"}: "1 stale"
      aegis_updates_has_leader{instance="b"}: "0x3"
    brief:
      aegis_updates_has_leader{instance="a"}: "1 1 stale"

AegisUpdatesHistoryDiverged:
  severity: page
  at: 1m
  firing:
    one member reports it:
      aegis_updates_history_diverged{instance="a"}: "0 1"
      aegis_updates_history_diverged{instance="b"}: "0 0"
  quiet:
    repaired:
      aegis_updates_history_diverged{instance="a"}: "1 0"

AegisUpdatesDaemonDown:
  severity: ticket
  at: 5m
  firing:
    lasting:
      up{job="aegis-updates",instance="a"}: "0x5"
  quiet:
    brief:
      up{job="aegis-updates",instance="a"}: "1 0x4"

AegisNodeOutOfBalancer:
  severity: ticket
  at: 15m
  firing:
    lasting:
      aegis_updates_node_in_balancer{node="db1"}: "0x15"
  quiet:
    brief:
      aegis_updates_node_in_balancer{node="db1"}: "1 0x14"
    drained by an operator:
      aegis_updates_node_in_balancer{node="db1"}: "0x15"
      aegis_updates_plan_status{kind="drain"}: "1x15"

AegisTwoVersions:
  severity: ticket
  at: 60m
  firing:
    two versions:
      aegis_updates_node_info{node="db1",version="1"}: "1x60"
      aegis_updates_node_info{node="db2",version="2"}: "1x60"
  quiet:
    one version:
      aegis_updates_node_info{node="db1",version="1"}: "1x60"
      aegis_updates_node_info{node="db2",version="1"}: "1x60"

AegisNodeBackupOverdue:
  severity: ticket
  at: 120m
  firing:
    32 hours old:
      aegis_updates_node_in_balancer{node="db1"}: "1x120"
      aegis_updates_node_last_backup_timestamp_seconds{node="db1"}: "-108000x120"
    only another node has a backup:
      aegis_updates_node_in_balancer{node="db1"}: "0x120"
      aegis_updates_node_in_balancer{node="db2"}: "1x120"
      aegis_updates_node_last_backup_timestamp_seconds{node="db2"}: "0x120"
  quiet:
    31 hours old:
      aegis_updates_node_in_balancer{node="db1"}: "1x120"
      aegis_updates_node_last_backup_timestamp_seconds{node="db1"}: "-104400x120"
    just renewed:
      aegis_updates_node_in_balancer{node="db1"}: "1x120"
      aegis_updates_node_last_backup_timestamp_seconds{node="db1"}: "-108000x119 7000"
    no node uses backups:
      aegis_updates_node_in_balancer{node="db1"}: "1x120"

AegisUpdatesDiskLow:
  severity: ticket
  at: 15m
  firing:
    1 GB:
      aegis_updates_disk_free_bytes{node="db1"}: "1e9x15"
  quiet:
    3 GB:
      aegis_updates_disk_free_bytes{node="db1"}: "3e9x15"

AegisUpdatesCertificateExpiring:
  severity: ticket
  at: 2m
  firing:
    CA in just under 30 days:
      aegis_updates_certificate_expiry_timestamp_seconds{certificate="ca"}: "2592060"
    member in a day:
      aegis_updates_certificate_expiry_timestamp_seconds{certificate="member"}: "86400"
      aegis_updates_certificate_expiry_seconds: "86400"
    API in 15 days:
      aegis_updates_certificate_expiry_timestamp_seconds{certificate="api"}: "1296000"
      aegis_updates_certificate_expiry_seconds: "1296000"
  quiet:
    API in 13 days, which has its own alert:
      aegis_updates_certificate_expiry_timestamp_seconds{certificate="api",job="a"}: "1123200"
      aegis_updates_certificate_expiry_seconds{job="a"}: "1123200"
    CA in just over 30 days:
      aegis_updates_certificate_expiry_timestamp_seconds{certificate="ca"}: "2592180"

AegisUpdatesCertificateEnds:
  severity: ticket
  at: 1m
  firing:
    13 days:
      aegis_updates_certificate_expiry_seconds: "1123200"
  quiet:
    15 days:
      aegis_updates_certificate_expiry_seconds: "1296000"

AegisUpdatesTokenEnds:
  severity: ticket
  at: 1m
  firing:
    6 days:
      aegis_updates_token_expiry_seconds: "518400"
  quiet:
    8 days:
      aegis_updates_token_expiry_seconds: "691200"

AegisUpdatesRepositoryEnds:
  severity: ticket
  at: 1m
  firing:
    29 days:
      aegis_updates_repository_expiry_seconds{role="root"}: "2505600"
  quiet:
    31 days:
      aegis_updates_repository_expiry_seconds{role="root"}: "2678400"
