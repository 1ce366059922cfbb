# One cluster host in two containers. `database` supervises the database. `updates` runs the daemon and can be replaced at
# any time. Before the first start, copy the database binary into the `program` volume as aegis-server, put config.toml
# next to this file, and create or join the cluster:
#   docker compose run --rm updates cluster init          (or: cluster join --join-token-file FILE)
# In config.toml, set install_path = "/opt/aegis/aegis-server", data_dir = "/var/lib/aegis-updates" and manager = "own".
# Also set database.user, or the database runs as root and can open the control socket.
services:
  database:
    build: { context: ., dockerfile: Containerfile }
    image: aegis-updates
    # Do not set `init: true`. The supervisor must receive the container's stop signal directly.
    command: [run-database, --foreground]
    restart: always
    # Killing the database while it is saving loses data.
    stop_grace_period: 5m
    network_mode: host
    volumes: &volumes
      - ./config.toml:/etc/aegis-updates/config.toml:ro
      - program:/opt/aegis
      - data:/var/lib/aegis
      - updates:/var/lib/aegis-updates
      - run:/run/aegis-updates
  updates:
    image: aegis-updates
    command: [serve]
    restart: always
    network_mode: host
    # The daemon inspects and signals the database process.
    pid: service:database
    cap_add: [SYS_PTRACE]
    volumes: *volumes
volumes: { program: {}, data: {}, updates: {}, run: {} }
