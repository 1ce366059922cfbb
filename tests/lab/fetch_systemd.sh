#!/bin/bash
# fetch_systemd.sh DIRECTORY: downloads Debian 13's systemd 257 into DIRECTORY/debs, and unpacks it into DIRECTORY/usr.
# `LAB_SYSTEMD=DIRECTORY` makes lab.sh use it. apt verifies the packages with private state, and installs nothing.
set -euo pipefail
mkdir -p "$(dirname "$1")"
scratch=$(mktemp -d "$(realpath "$1").XXXXXX")
trap 'rm -rf "$scratch"' EXIT
mkdir -p "$scratch"/{lists/partial,sources.list.d,result/debs}
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian trixie main" \
    > "$scratch/sources.list"
private_apt() {
    apt-get -o "Dir::State::Lists=$scratch/lists" -o "Dir::State::status=/dev/null" -o "Dir::Cache=$scratch" \
        -o "Dir::Etc::SourceList=$scratch/sources.list" -o "Dir::Etc::SourceParts=$scratch/sources.list.d" "$@"
}

packages=(systemd libsystemd-shared libsystemd0)
# The machine's own systemd brings the other libraries. An older libc must never replace the machine's.
if dpkg --compare-versions "$(getconf GNU_LIBC_VERSION | cut -d' ' -f2)" lt 2.41; then
    packages+=(libc6 libssl3t64 openssl-provider-legacy libzstd1)
fi
private_apt update --error-on=any
(cd "$scratch/result/debs" && private_apt download "${packages[@]}")
for package in "$scratch"/result/debs/*.deb; do dpkg-deb --extract "$package" "$scratch/files"; done
mkdir "$scratch/result/usr"
mv "$scratch"/files/usr/{bin,lib*} "$scratch/result/usr"
# Another run may have finished first.
mv --no-target-directory "$scratch/result" "$1" || [ -d "$1/usr" ]
