#!/bin/sh
# model_disk.sh DIR BYTES BYTES_PER_SECOND MILLISECONDS ext4|xfs: mounts a new file system at DIR/mount, on a device of that
# size, bandwidth and latency. At the end of input, which also comes when the caller is killed, all of it is removed.
set -eu
trap '' HUP INT PIPE
PATH=$PATH:/usr/sbin:/sbin
dir=$1
loop=
server=

remove() {
    set +e
    cd /
    umount "$dir/mount" 2>/dev/null || umount --lazy "$dir/mount" 2>/dev/null
    if [ -n "$loop" ]; then
        # The limit would outlast the device.
        { echo 0 >"$limits/strict_limit"; echo 100 >"$limits/max_ratio"; } 2>/dev/null
        losetup --detach "$loop"
    fi
    umount --lazy "$dir/device" 2>/dev/null
    # It ends when its client has.
    [ -z "$server" ] || kill "$server" 2>/dev/null
    wait
    rm -f "$dir/image" "$dir/device" "$dir/socket"
    rmdir "$dir/mount" "$dir"
}
trap remove EXIT
trap 'exit 1' TERM

# Waits until a test succeeds, or fails if the last process has ended.
await() {
    until test "$@"; do
        kill -0 $! 2>/dev/null
        sleep 0.05
    done
}

mkdir "$dir/mount"
command -v nbdkit nbdfuse >/dev/null
truncate --size "$2" "$dir/image"
touch "$dir/device"
case $5 in
    xfs) mkfs.xfs -q "$dir/image" >&2 ;;
    *) mkfs.ext4 -q -E lazy_journal_init=1 "$dir/image" >&2 ;;
esac
nbdkit --foreground --threads 64 --unix "$dir/socket" --filter=fua --filter=rate --filter=delay file "$dir/image" \
    fuamode=discard "rate=$(($3 * 8))" burstiness=0.05 "wdelay=$4ms" "rdelay=$4ms" >&2 </dev/null &
server=$!
await -S "$dir/socket"
nbdfuse "$dir/device" --unix "$dir/socket" >&2 </dev/null &
await -s "$dir/device"
loop=$(losetup --find --show --direct-io=on "$dir/device")
limits=/sys/block/${loop##*/}/bdi
case $5 in
    xfs) mount "$loop" "$dir/mount" ;;
    *) mount -o noinit_itable "$loop" "$dir/mount" ;;
esac
# The kernel holds only half a second of unwritten data, so that a short run shows the speed that lasts. Linux 6.2 has this.
{ echo 1 >"$limits/strict_limit" && echo $(($3 / 2)) >"$limits/max_bytes"; } 2>/dev/null ||
    echo "perf: this kernel cannot limit the page cache of the model disk, which favours brokers that do not sync" >&2
echo mounted
cat >/dev/null
