//! The example file, which `config example` prints and a test reads.

pub const EXAMPLE: &str = r#"# aegis-updates. Every key can also be an environment variable: AEGIS_UPDATES_LISTEN__API=…
# What is commented out shows its default.

[node]
name = "node-1"
# zone = "a"
# joins_watched = false             # true: once it has joined, no plan acts on it until `node arm`
# data_dir = "/var/lib/aegis-updates"
# control_socket = "/run/aegis-updates/control.sock"

[cluster]                           # read by `cluster init` only
# name = "aegis"
# quorum_loss_grace = "10s"
url_allow = ["https://releases.example.com/"]
# release_source = "https://releases.example.com/{version}/aegis-server"    # with a SHA256SUMS beside it
# max_voters = 5

[listen]
# api = "127.0.0.1:7460"
# members = "127.0.0.1:7461"
# probes = "127.0.0.1:7462"
# agent_check = "127.0.0.1:7463"
# members_advertised = "node-1.example.com:7461"
# api_advertised = "https://node-1.example.com:7460"
# page_names = ["updates.example.com"]              # without [tls]: further names at which browsers open the page
# insecure_plaintext = false

# [tls]                             # needed for an API listener beyond loopback
# certificate = "/etc/aegis-updates/api.pem"
# key = "/etc/aegis-updates/api.key"

[raft]
# profile = "lan"                   # or "wan": members in several zones
# heartbeat = "200ms"               # at least twice the round trip between any two members

[timeouts]
# read = "2s"
# write = "2s"

[database]
# adapter = "aegis"                 # or "http", with [database.http]
address = "http://127.0.0.1:9090"
# address_advertised = "http://node-1.example.com:9090"
# manager = "own"                   # or "systemd", "pm2", "command"; absent: whoever keeps it now
# unit = "aegis"                    # its name there
install_path = "/opt/aegis/aegis-server"
# release_link = "/opt/aegis"       # where a release has more files than the program: the link to their directory
arguments = ["--host", "127.0.0.1", "--port", "9090", "--data-dir", "/var/lib/aegis", "--node-id", "node-1"]
# node_id = "node-1"                # absent: the node's name
# data_dir = "/var/lib/aegis"       # absent: as the arguments say
# user = "aegis"
# open_files = 65536
# working_dir = "/opt/aegis"
# environment_file = "/etc/aegis-updates/database.env"
# credentials_file = "/etc/aegis-updates/database.credentials"
# ca_file = "/etc/aegis/ca.pem"
# tls_name = "node-1.example.com"
# log = "/var/log/aegis-updates/database.log"
# timeout = "2s"
# rejoin_evidence = "peers"         # or "self"

# [database.http]
# health = { url = "http://127.0.0.1:9090/health" }
# version_pointer = "/version"
# drain = { url = "http://127.0.0.1:9090/drain", method = "POST" }
# inventory.keys = { url = "http://127.0.0.1:9090/stats", pointer = "/keys", files = ["keys.db"] }

[origins]                           # for releases alone: never for the database or other members
# proxy = "http://proxy.example.com:3128"           # absent: as HTTPS_PROXY and HTTP_PROXY say
# ca_file = "/etc/aegis-updates/origins.pem"        # trusted beside the system's authorities
# headers_file = "/etc/aegis-updates/headers"       # lines of `https://host/ PRIVATE-TOKEN: …`
# look_every = "5m"                 # how often the release repository is asked what is new
# allow_unsigned = false            # true: also what nobody signed, though a release repository is trusted
# builders = ["/etc/aegis-updates/ci.pub"]          # who must have built the same file from a release's source
# builders_needed = 1               # of how many of them; all where absent
# tee_verifiers = ["/etc/aegis-updates/tee.pub"]    # one of them must have verified that it was built in an enclave
# rebuilt = "/etc/aegis-updates/rebuilt"            # of signed releases, only those whose SHA-256 you listed there
# releases_kept = 4                 # so many earlier programs stay on this host, for a way back
# shares = true                     # false: this host sends releases to no other, as where its uplink costs

# [checks.errors]                   # asked after the soak, before the next node; any number, each with a name
# prometheus = "http://prometheus.example.com:9090"
# query = "sum(rate(http_requests_total{code=~'5..'}[1m]))"
# most = 0.5                        # or least
# [checks.smoke]
# command = ["/usr/local/bin/smoke-test"]           # 0 is yes; it finds the node's name in NODE

[hooks]                             # programs of this host, with their arguments; NODE is the node's name. Like [checks]
                                    # they run within the limits of the daemon's own unit, and are read anew each time
# after_drain = ["/usr/local/bin/deregister"]       # once it left the balancer; must end with 0 before the database stops
# after_undrain = ["/usr/local/bin/register"]       # once it may have traffic again
# restore = ["/usr/local/bin/restore-backup"]       # for `rollback --restore`, while the database is down; BACKUP says which
# [hooks.named.migrate]             # only where a plan asks for it: `roll --hook migrate`. Each has 30 s,
                                    # and may be run again after a failure
# before = ["/usr/local/bin/migrate", "prepare"]    # before the database stops
# after = ["/usr/local/bin/migrate", "finish"]      # once it serves the new release; where it fails, the node goes back

[notify]                            # the same on every host: whichever leads sends the messages
# url_file = "/etc/aegis-updates/webhook"           # holds the URL to which each is posted, as JSON
# secret_file = "/etc/aegis-updates/webhook.secret" # signs them
# command = ["/usr/local/bin/page", "--stdin"]      # or a program of this host

[log]
# filter = "info"
# format = "auto"                   # or "text", "json"
"#;
