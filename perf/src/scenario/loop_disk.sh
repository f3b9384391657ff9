#!/bin/sh
# loop_disk.sh DIR BYTES: mounts a new ext4 image at DIR/mount, and freezes it for as many seconds
# as each line of input says. At the end of input, which also comes when the caller is killed, the
# file system is unmounted and its loop device and image are removed.
set -eu
trap '' HUP INT PIPE TERM
PATH=$PATH:/usr/sbin:/sbin
dir=$1

trap 'cd /; umount --lazy "$dir/mount" 2>/dev/null || true; rm -f "$dir/image"; rmdir "$dir/mount" "$dir"' EXIT
mkdir "$dir/mount"
truncate --size "$2" "$dir/image"
mkfs.ext4 -q -E lazy_journal_init=1 "$dir/image" >&2
mount -o loop,noinit_itable "$dir/image" "$dir/mount"
# The working directory pins this file system. A path would name the one below after an unmount.
cd "$dir/mount"
echo mounted

while read -r seconds; do
    fsfreeze --freeze .
    sleep "$seconds" || true
    fsfreeze --unfreeze .
    echo thawed
done
