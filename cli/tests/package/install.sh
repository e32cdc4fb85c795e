#!/usr/bin/env bash
# Installs the Debian package FILE, uses it, and removes it: install.sh FILE FOLDER
#
# On a copy of this machine that ends with the process: an overlay over its files in FOLDER, seen by
# nobody else. Runs as root in namespaces of its own (mounts, processes, network).
set -euo pipefail
file="$1" folder="$2"

mount -t tmpfs none "$folder"
mkdir "$folder"/{upper,work,copy}
layers="lowerdir=/,upperdir=$folder/upper,workdir=$folder/work"
mount -t overlay overlay -o "$layers" "$folder/copy"
mount --rbind /dev "$folder/copy/dev"
mount -t proc proc "$folder/copy/proc"
# Without this machine's systemd and its sockets: the package's scripts leave them alone.
mount -t tmpfs none "$folder/copy/run"
ip link set lo up
mkdir -p "$folder/copy/tmp"
cp "$file" "$folder/copy/tmp/ottla.deb"

exec chroot "$folder/copy" /bin/bash -euo pipefail <<'INSIDE'
PATH=/usr/sbin:/usr/bin:/sbin:/bin
cd /
unit=/usr/lib/systemd/system/ottla.service
expect() {
    [ "$2" = "$3" ] || { echo "$1: '$2', not '$3'"; exit 1; }
}

dpkg --install /tmp/ottla.deb
expect "its certificate authorities" \
    "$(dpkg-query --show --showformat='${Depends}' ottla | grep -o ca-certificates)" ca-certificates
expect "the data's owner and mode" "$(stat -c %U:%G:%a /var/lib/ottla)" ottla:ottla:750
if command -v systemd-analyze; then
    expect "the unit's faults" "$(systemd-analyze verify "$unit" 2>&1 | grep -F ottla)" ""
fi

# A newer package with other defaults, over a configuration that somebody has changed.
config=/etc/ottla/server.properties
echo "log.retention.hours=24" >> "$config"
dpkg-deb --raw-extract /tmp/ottla.deb /tmp/newer
sed -i 's/^Version: .*/&+newer/' /tmp/newer/DEBIAN/control
echo "log.retention.hours=48" >> "/tmp/newer$config"
dpkg-deb --build -Znone /tmp/newer /tmp/newer.deb
dpkg --force-confdef --force-confold --install /tmp/newer.deb
expect "the version after an upgrade" \
    "$(dpkg-query --show --showformat='${Version}' ottla | grep -o '+.*')" +newer
expect "what is configured after it" "$(tail -n 1 "$config")" log.retention.hours=24
expect "the configuration's owner and mode" "$(stat -c %U:%G:%a "$config")" root:ottla:640

# A broker without a quorum never reports that it is ready, and systemctl then waits for ever.
mkdir -p /run/systemd/system /tmp/waiting
ln -s /bin/true /tmp/waiting/systemctl
printf '#!/bin/sh\nexec sleep infinity\n' > /tmp/waiting/deb-systemd-invoke
chmod +x /tmp/waiting/deb-systemd-invoke
DPKG_MAINTSCRIPT_PACKAGE=ottla PATH="/tmp/waiting:$PATH" \
    timeout 120 /var/lib/dpkg/info/ottla.postinst configure
rmdir /run/systemd/system

# As systemd starts it.
setpriv --reuid=ottla --regid=ottla --init-groups --no-new-privs \
    $(sed -n 's/^ExecStart=//p' "$unit") &
broker="$!"
until ottla topic list >/dev/null 2>&1; do
    kill -0 "$broker"
    sleep 0.1
done
echo hello | ottla produce greetings
expect "the record" "$(ottla consume greetings -n 1)" hello
kill "$broker"
wait "$broker"

dpkg --remove ottla
expect "after removal" "$(ls -d "$config" /var/lib/ottla/greetings-0 /usr/bin/ottla* || true)" \
    "$config"$'\n/var/lib/ottla/greetings-0'
dpkg --purge ottla
expect "after a purge" "$(ls -d /etc/ottla* /var/lib/ottla/greetings-0 || true)" /var/lib/ottla/greetings-0
INSIDE
