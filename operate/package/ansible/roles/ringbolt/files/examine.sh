#!/bin/sh
# Unpacks a package's binary beside it, and prints as JSON how this node differs from that package and the staged settings.
#
#   examine.sh PACKAGE STAGED_SETTINGS SETTINGS UNFINISHED_FILE LOG_DIR…
set -eu
package=$1 staged=$2 settings=$3 unfinished=$4
shift 4
cd "${package%/*}"

# shellcheck disable=SC2016 # the variables are dpkg's
case $package in
    *.deb)
        wanted="ringbolt installed $(dpkg-deb --field "$package" Version)"
        installed=$(dpkg-query --show --showformat '${Package} ${db:Status-Status} ${Version}' ringbolt 2>/dev/null) || true
        dpkg-deb --fsys-tarfile "$package" | tar --extract ./usr/bin/ringbolt
        ;;
    *.rpm)
        wanted=$(rpm --query --package "$package")
        installed=$(rpm --query ringbolt) || true
        rpm2archive - <"$package" | tar --extract --gzip ./usr/bin/ringbolt
        ;;
esac

answer() { if "$@"; then echo true; else echo false; fi; }
differs() { [ ! -f "$2" ] || [ "$(sha256sum <"$1")" != "$(sha256sum <"$2")" ]; }
unit() { systemctl show ringbolt --value --property "$1"; }

needs_package() { [ "$installed" != "$wanted" ] || differs usr/bin/ringbolt /usr/bin/ringbolt; }
is_serving() { [ "$(unit ActiveState)" = active ] && unit StatusText | grep --quiet '^Serving'; }
runs_replaced_binary() { readlink "/proc/$(unit MainPID)/exe" | grep --quiet ' (deleted)$'; }
has_data() {
    for dir; do [ ! -e "$dir/meta.properties" ] || return 0; done
    return 1
}

cat <<EOF
{"needs_package": $(answer needs_package), "needs_settings": $(answer differs "$staged" "$settings"),
 "runs_replaced_binary": $(answer runs_replaced_binary), "is_unfinished": $(answer test -e "$unfinished"),
 "is_serving": $(answer is_serving), "has_data": $(answer has_data "$@")}
EOF
