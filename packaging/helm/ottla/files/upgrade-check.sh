# shellcheck shell=bash disable=SC2154 # The Job sets the variables that describe the new revision.
# Runs before an upgrade or a rollback, and fails if that would stop or remove a pod that the
# cluster needs. It changes nothing, and needs no rights in Kubernetes.
installed=/mnt/shared/config
# DNS can have a restarted pod's old address for 30 s.
patience_seconds=40

# probe ID PATH: exits with 0 if the pod answers with 200, and with 124 if it does not answer.
probe() {
    # shellcheck disable=SC2016 # The inner shell expands the arguments.
    timeout 3 bash -c 'exec 3<>"/dev/tcp/$0/8080" &&
        printf "GET %s HTTP/1.0\r\nHost: localhost\r\n\r\n" "$1" >&3 &&
        read -r _ status _ <&3 && [ "$status" = 200 ]' "$release-$1.$host" "$2" 2>/dev/null
}

# Sets `serving` to the pods that serve clients, `address` to their listeners, and `first_unready`
# to the lowest ordinal that fails the readiness probe, or to -1.
find_pods() {
    local id silent=
    serving=() address='' first_unready=-1
    for ((id = replicas - 1; id >= 0; id--)); do
        probe "$id" /ready
        case $? in
            0)
                serving+=("$id")
                address+="${address:+,}$release-$id.$host:9094"
                probe "$id" '/ready?in_sync=true' && continue
                ;;
            124) silent="$release-$id" ;;
        esac
        first_unready="$id"
    done
    if [[ -n "$silent" && -z "$address" ]]; then
        echo "No pod answers, and connections to $silent time out."
        echo "A network policy must let the pods labelled ottla-check reach ports 8080 and 9094."
        return 1
    fi
}

# Sets `brokers` to the ids of this release's registered brokers, including those that are down.
# It logs in with the installed configuration or, if that is broken, with the new one.
find_brokers() {
    answer="no pod is serving"
    [ -n "$address" ] || return 1
    # shellcheck disable=SC2034 # client.sh reads it.
    for OTTLA_CONFIG in "$installed/server.properties" "$new_file"; do
        if answer="$(cluster describe -o csv)"; then
            brokers="$(sed -En "s/^([0-9]+),$release-[0-9]+\..*/\1/p" <<<"$answer" | sort -rn)"
            return 0
        fi
    done
    return 1
}

# Whether the installed revision has more pods or more voters, as far as that is known without
# asking the cluster.
is_shrinking() {
    getent hosts "$release-$replicas.$host" >/dev/null ||
        grep -qs "^controller\.quorum\.voters=.*,$controllers@" "$installed/server.properties"
}

check_removals() {
    local id status=0
    if ! { find_brokers && answer="$(cluster voter list -o csv)"; }; then
        is_shrinking || return 0
        echo "This lowers replicas or controllers, and the cluster cannot be asked: $answer"
        return 1
    fi
    for id in $brokers; do
        if ((id >= replicas)); then
            echo "replicas=$replicas removes $release-$id, which is still a broker of the cluster."
            echo "  First run: ottla cluster decommission $id --yes --wait"
            status=1
        elif ((id >= controllers)) && grep -Eq "^$id,(voter|leader)," <<<"$answer"; then
            echo "controllers=$controllers stops the controller of $release-$id, which still votes."
            echo "  First run: ottla cluster voter remove $id"
            status=1
        fi
    done
    return "$status"
}

# Kubernetes replaces the pods from the highest ordinal down, whatever the state of the lower ones,
# and waits until each is ready. So only the pods above an unready one stop while it is down.
check_restarts() {
    local id
    [ "$strategy" != OnDelete ] || return 0
    ! grep -qsx "$checksum" "$installed/pods-checksum" || return 0
    for id in "${serving[@]}"; do
        ((id > first_unready)) || break
        # No other pod can ever take over from the only voter.
        [[ "$id" != 0 || "$(setting controller.quorum.voters)" = *,* ]] || continue
        answer="$(cluster can-stop "$id")"
        # Exit code 3 means that the broker has been decommissioned.
        case $? in 0 | 3) continue ;; esac
        # A healthy cluster refuses because a topic has too few replicas to survive any restart.
        if ((first_unready < 0)) && cluster health --ignore-copies >/dev/null; then
            return 0
        fi
        grep -v -e --command-config <<<"$answer"
        ((first_unready < 0)) || echo "$release-$first_unready is not ready."
        echo "The rolling update would stop $release-$id, which the cluster needs."
        echo "  To repair a pod, upgrade with --set updateStrategy=OnDelete, and delete that pod."
        return 1
    done
}

# Whether no majority of the voters serves, and the cluster confirms that it has no controller.
has_lost_quorum() {
    local id commas running=0
    commas="$(setting controller.quorum.voters | tr -cd ,)"
    for id in "${serving[@]}"; do
        ((id > ${#commas})) || ((running += 1))
    done
    ((running * 2 <= ${#commas} + 1)) && ! cluster voter list -o csv | grep -q '^[0-9]*,leader,'
}

new_file=/var/lib/ottla/new.properties
base64 -d <<<"$new_properties" >"$new_file"
until reason="$(find_pods && check_removals && check_restarts)"; do
    if ((SECONDS >= patience_seconds)); then
        # Such a cluster takes no writes, and this revision may be its repair.
        ! { find_pods && check_removals && has_lost_quorum; } >/dev/null || exit 0
        echo "$reason"
        echo "Refused: nothing has been changed. To proceed anyway, upgrade with"
        echo "--set upgradeCheck.enabled=false, or roll back with --no-hooks."
        echo "If this was a rollback, Helm shows it as pending. To end that, roll back to the"
        echo "revision that helm history shows as deployed."
        exit 1
    fi
    sleep 3
done
