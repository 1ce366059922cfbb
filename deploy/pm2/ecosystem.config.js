// The daemon under PM2, for hosts where PM2 keeps the database too: `pm2 start ecosystem.config.js && pm2 save`, as
// root. Keep the database in the PM2 of its own user, so that it cannot open the control socket.
module.exports = {
  apps: [
    {
      name: "aegis-updates",
      script: "/usr/bin/aegis-updates",
      args: "serve",
      interpreter: "none",
      // What each roll needs for a moment is given back to the host.
      env: {
        MALLOC_ARENA_MAX: "2",
        MALLOC_MMAP_THRESHOLD_: "131072",
        MALLOC_TRIM_THRESHOLD_: "131072",
      },
      // PM2 otherwise ends all that the daemon began, in the middle of its work.
      treekill: false,
      // Answers in flight, and handing leadership over.
      kill_timeout: 10000,
      restart_delay: 1000,
      // Never stop retrying. By default PM2 gives up after 16 quick exits, which a full disk can cause.
      max_restarts: 1000000000,
      // Its configuration must be changed by a person: starting again would meet the same.
      stop_exit_codes: [78],
    },
  ],
};
