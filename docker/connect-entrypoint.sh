#!/usr/bin/env bash
# Reads the environment as the Kafka Connect images of Debezium and Confluent do; see docs/connect-image.md.
#
#   start [OPTION...]    run the worker (the default)
#   healthcheck          succeed if the worker has read its topics and is alive
#   COMMAND...           execute it, with the worker's settings
#
# The script may run again in the environment that it has made. It needs bash: dash drops variables with a
# hyphen in their name, which Apicurio's options have.
set -e

warn() { echo "WARNING: $* code=\"config_warning\"" >&2; }
die() { echo "error[config_invalid]: $*" >&2; exit 2; }

# overwrite VARIABLE DEFAULT [TWIN]: the variable or its default replaces its CONNECT_* twin.
overwrite() {
    local value=${!1:-$2} twin=${3:-CONNECT_$1}
    if [[ -n ${!twin} && ${!twin} != "$value" ]]; then
        warn "$twin is ignored, as in Debezium's image, and \"$value\" applies; set $1 to change that"
    fi
    export "$twin=$value"
}

listeners() { echo "${CONNECT_LISTENERS:-http://$CONNECT_REST_HOST_NAME:$CONNECT_REST_PORT}"; }

# Whether only loopback listeners accept changes.
is_read_only() {
    [[ ${CONNECT_REST_WRITE,,} != *all* && -z ${CONNECT_REST_USERS_FILE// /} &&
        $CONNECT_REST_EXTENSION_CLASSES != *BasicAuthSecurityRestExtension* ]]
}

# Gives commands in this container a listener that accepts changes. It has its own port, because proxies such as
# sidecars pass the network's requests to the published port on 127.0.0.1. That port follows from the first
# listener's, so that workers can share the host's network. It comes last, since the first listener is advertised.
add_loopback_listener() {
    local listeners port=8083
    listeners=$(listeners)
    [[ ! ${listeners,,} =~ http://(localhost|127\.[0-9.]+|\[?::1\]?): ]] || return 0
    [[ ! ${listeners%%,*} =~ :([0-9]+)[/\ ]*$ ]] || port=$((10#${BASH_REMATCH[1]}))
    ((port == 0)) || port=$((port > 64835 ? port - 700 : port + 700))
    export CONNECT_LISTENERS=$listeners,http://127.0.0.1:$port
    # walpost serves /admin only while both lists are equal.
    [[ $CONNECT_ADMIN_LISTENERS != "$listeners" ]] || export CONNECT_ADMIN_LISTENERS=$CONNECT_LISTENERS
}

# The listener for commands in this container: without TLS if possible, and then on loopback.
local_url() {
    local listeners start
    listeners=$(listeners)
    for start in 'http://(localhost|127\.|\[::1\])' http:// https://; do
        if [[ ${listeners,,} =~ ${start}[^,]*:[0-9]+ ]]; then
            local url=${BASH_REMATCH[0]}
            [[ ! $url =~ ^(.*//)(0\.0\.0\.0|\[::\])?(:[0-9]+)$ ]] || url=${BASH_REMATCH[1]}localhost${BASH_REMATCH[3]}
            echo "$url"
            return
        fi
    done
}

# Debezium's image selects Avro by this variable. Ignoring it would send JSON to consumers that expect Avro.
# The message leaves out the URL, which can contain a password.
reject_apicurio_registry() {
    [[ -n $APICURIO_REGISTRY ]] || return 0
    local side settings='' prefix=CONNECT_
    [[ -z $BOOTSTRAP_SERVERS ]] || prefix=''
    for side in KEY VALUE; do
        settings+="
  ${prefix}${side}_CONVERTER=io.apicurio.registry.utils.converter.AvroConverter
  CONNECT_${side}_CONVERTER_APICURIO_REGISTRY_URL=URL
  CONNECT_${side}_CONVERTER_APICURIO_REGISTRY_AUTO-REGISTER=true"
    done
    die "APICURIO_REGISTRY is not supported; to publish Avro as Debezium's image does, remove it and set these" \
        "variables, with its value as URL:$settings"
}

# Commands such as `walpost check` and `walpost shadow` must not use other converters than Debezium does either.
case ${1:-start} in
    start | walpost | */walpost) reject_apicurio_registry ;;
esac

# Kubernetes sets these for Services that are called rest and connect-rest.
[[ $REST_PORT != tcp://* ]] || unset REST_PORT
[[ $CONNECT_REST_PORT != tcp://* ]] || unset CONNECT_REST_PORT
[[ -n $CONNECT_LISTENERS ]] || unset CONNECT_LISTENERS
[[ -n $CONNECT_REST_WRITE ]] || unset CONNECT_REST_WRITE

if [[ -n $BOOTSTRAP_SERVERS ]]; then
    overwrite BOOTSTRAP_SERVERS
    overwrite GROUP_ID 1
    overwrite KEY_CONVERTER org.apache.kafka.connect.json.JsonConverter
    overwrite VALUE_CONVERTER org.apache.kafka.connect.json.JsonConverter
    overwrite CONFIG_STORAGE_TOPIC "$CONNECT_CONFIG_STORAGE_TOPIC"
    overwrite OFFSET_STORAGE_TOPIC "$CONNECT_OFFSET_STORAGE_TOPIC"
    overwrite STATUS_STORAGE_TOPIC "${CONNECT_STATUS_STORAGE_TOPIC:-connect-status}"
    overwrite SHUTDOWN_TIMEOUT "${CONNECT_TASK_SHUTDOWN_GRACEFUL_TIMEOUT_MS:-10000}" CONNECT_TASK_SHUTDOWN_GRACEFUL_TIMEOUT_MS
    overwrite REST_PORT 8083
    # Connect has ignored rest.host.name since 3.0, so health checks reach localhost whatever HOST_NAME is.
    export CONNECT_REST_HOST_NAME=
    # Other pods can reach this one by its address, but cannot resolve its name.
    [[ $(hostname -I 2>/dev/null) =~ ([0-9]+\.){3}[0-9]+ ]] || true
    overwrite ADVERTISED_HOST_NAME "${HOST_NAME:-${BASH_REMATCH[0]}}" CONNECT_REST_ADVERTISED_HOST_NAME
    # 0 is the port of the first listener.
    default_port=${CONNECT_LISTENERS:+0}
    overwrite ADVERTISED_PORT "${default_port:-$CONNECT_REST_PORT}" CONNECT_REST_ADVERTISED_PORT
    # The next run may find a CONNECT_LISTENERS that this one has made.
    export ADVERTISED_PORT=$CONNECT_REST_ADVERTISED_PORT
else
    export CONNECT_REST_HOST_NAME=${CONNECT_REST_HOST_NAME:-} CONNECT_REST_PORT=${CONNECT_REST_PORT:-8083}
fi

export CONNECT_CHANGE_EVENTS=${CONNECT_CHANGE_EVENTS:-true}
export CONNECT_TABLE_WAIT_ENABLED=${CONNECT_TABLE_WAIT_ENABLED:-true}
# In Connect, a provider's class alone does not enable it.
export CONNECT_CONFIG_PROVIDERS=${CONNECT_CONFIG_PROVIDERS:-}
if is_read_only; then add_loopback_listener; fi
export WALPOST_URL=${WALPOST_URL:-$(local_url)}

case ${1:-start} in
    start)
        [[ -n $CONNECT_BOOTSTRAP_SERVERS ]] ||
            die "no Kafka broker is configured; set BOOTSTRAP_SERVERS or CONNECT_BOOTSTRAP_SERVERS"
        # Debezium's image reads this file, whose converter options decide the format of every record.
        mounted=/kafka/config/connect-distributed.properties
        [[ ! -s $mounted ]] || die "$mounted is not supported; move its settings to CONNECT_* variables, and remove it"
        if is_read_only; then
            echo "notice: the REST API masks secrets and rejects changes, except in this container at $(local_url);" \
                "to accept changes from the network, set CONNECT_REST_USERS_FILE to a file of user=password lines," \
                "or on a trusted network set CONNECT_REST_WRITE=all" >&2
        fi
        exec walpost run "${@:2}"
        ;;
    # The worker's certificate need not name localhost.
    healthcheck) exec curl --fail --silent --show-error --insecure --noproxy '*' "$(local_url)/health" ;;
    *) exec "$@" ;;
esac
