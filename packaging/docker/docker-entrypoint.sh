#!/bin/bash
# Prepares a container's broker: who runs it, and what a container needs that the broker's own defaults do not have.
# The broker itself reads WARREN_*, RabbitMQ's variables, and RabbitMQ's files in /etc/rabbitmq: rabbitmq.conf, conf.d/*.conf
# and enabled_plugins.
set -euo pipefail

# Anything but a broker's start runs as it is: rabbitmqctl, bash, ...
starts_broker() {
    case ${1:-} in
        rabbitmq-server) return 0 ;;
        warren) [[ ${2:-serve} == serve || ${2:-} == -* && ${2:-} != -[hV] && ${2:-} != --help && ${2:-} != --version ]] ;;
        *) return 1 ;;
    esac
}

# Refuses a variable whose meaning would be lost.
refuse_variables() {
    local variable refused=
    for variable in \
        RABBITMQ_DEFAULT_PASS_FILE RABBITMQ_DEFAULT_USER_FILE \
        RABBITMQ_MANAGEMENT_SSL_CACERTFILE RABBITMQ_MANAGEMENT_SSL_CERTFILE RABBITMQ_MANAGEMENT_SSL_DEPTH \
        RABBITMQ_MANAGEMENT_SSL_FAIL_IF_NO_PEER_CERT RABBITMQ_MANAGEMENT_SSL_KEYFILE RABBITMQ_MANAGEMENT_SSL_VERIFY \
        RABBITMQ_SSL_CACERTFILE RABBITMQ_SSL_CERTFILE RABBITMQ_SSL_DEPTH RABBITMQ_SSL_FAIL_IF_NO_PEER_CERT \
        RABBITMQ_SSL_KEYFILE RABBITMQ_SSL_VERIFY RABBITMQ_VM_MEMORY_HIGH_WATERMARK; do
        if [[ -n ${!variable:-} ]]; then
            echo "error: $variable is set but deprecated" >&2
            refused=1
        fi
    done
    if [[ -n $refused ]]; then
        echo 'error: deprecated environment variables detected' >&2
        echo >&2
        echo 'Please use /etc/rabbitmq/rabbitmq.conf, /etc/warren/broker.toml or the WARREN_ variables instead' >&2
        exit 1
    fi
}

# The image's variable goes before files, and RabbitMQ's have no effect: the data would miss the volume that is meant for it.
check_data_dir() { # flags...
    local usual=/var/lib/rabbitmq/warren wanted
    grep -q "^data_dir *= \"$usual\"" <<<"$effective" || return 0
    wanted=$(env -u WARREN_NODE__DATA_DIR warren config show "$@" 2>/dev/null | awk -F '"' '/^data_dir / && !/# default$/ { print $2 }') || true
    wanted=${wanted:-${RABBITMQ_MNESIA_DIR:-${RABBITMQ_MNESIA_BASE:-$usual}}}
    [[ $wanted/ != /var/lib/rabbitmq/* ]] || return 0
    if [[ -d $usual/wal ]]; then
        echo "warning: the data is in $usual, and not in $wanted: move it, and name its place with WARREN_NODE__DATA_DIR" >&2
    else
        echo "error: the data would be in $usual, and not in $wanted: name its place with WARREN_NODE__DATA_DIR alone" >&2
        exit 64
    fi
}

# Sets a key for the broker unless the configuration does so, and only if the broker has it.
container_default() { # section, key, value
    local variable=WARREN_${1^^}__${2^^}
    awk -v section="[$1]" -v key="$2" '
        /^\[/ { inside = $1 == section }
        inside && $1 == key && $2 == "=" && /# default$/ { found = 1 }
        END { exit !found }' <<<"$effective" || return 0
    export "$variable=$3"
}

# RabbitMQ's operator for Kubernetes, and many a compose file, have their volume at mnesia: what is beside it goes with the container.
# A link, since the tools look for the broker's socket under the usual name.
keep_data_on_volume() {
    local usual=/var/lib/rabbitmq/warren volume=/var/lib/rabbitmq/mnesia
    if [[ ${WARREN_NODE__DATA_DIR:-} != "$usual" ]] || ! mountpoint -q "$volume"; then return; fi
    if [[ -d $usual && ! -L $usual ]]; then
        echo "warning: the data is in $usual, and not on the volume at $volume: move it to $volume/warren" >&2
        return
    fi
    [[ -d $volume/warren ]] || mkdir -m 700 "$volume/warren"
    ln -sfn mnesia/warren "$usual"
}

# Flags alone are the broker's.
if [[ $# == 0 || $1 == -* ]]; then set -- rabbitmq-server "$@"; fi
if ! starts_broker "$@"; then exec "$@"; fi
refuse_variables
if [[ $(id -u) == 0 ]]; then
    # Volumes come with any owner.
    find /var/lib/rabbitmq \! -user rabbitmq -exec chown rabbitmq:rabbitmq '{}' +
    exec setpriv --reuid rabbitmq --regid rabbitmq --init-groups -- "$0" "$@"
fi

keep_data_on_volume
if compgen -G '/var/lib/rabbitmq/mnesia/*@*' >/dev/null; then
    echo "warning: /var/lib/rabbitmq/mnesia holds RabbitMQ's data, which is not read" >&2
fi

flags=("${@:2}")
if [[ ${flags[0]:-} == serve ]]; then flags=("${flags[@]:1}"); fi
# With mistakes in it, the broker tells them itself.
if effective=$(warren config show "${flags[@]}" 2>/dev/null); then
    check_data_dir "${flags[@]}"
    everywhere=0.0.0.0
    # An address of global scope: clients and probes may come by IPv6. That takes IPv4 too.
    if grep -qs -E '^\S+ \S+ \S+ 00 ' /proc/net/if_inet6; then everywhere=::; fi
    for section in amqp stream management prometheus; do container_default "$section" bind "$everywhere"; done
    # As in the official image, the first user may log in from anywhere.
    container_default defaults loopback_only '[]'
fi
exec "$@"
