#!/bin/sh
# Usage: hold_start.sh LOCK_FILE BINARY
#
# Waits while the start lock is held. `start_hold.rs` copies the last line into a unit, so it has no quote ', % or \.
while [ -e "$1" ] && [ ! -x "$2" ]; do command -p sleep 0.1 || exit; done
