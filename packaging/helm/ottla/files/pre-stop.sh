# shellcheck shell=bash
# The preStop hook: waits until the cluster can spare this pod. The StatefulSet limits the time.
id="${POD_NAME##*-}"

# No other pod can take over from the only voter.
if [[ "$id" = 0 && "$(setting controller.quorum.voters)" != *,* ]]; then
    exit 0
fi
reported=
while true; do
    answer="$(cluster can-stop "$id")"
    # Exit code 3 means that the broker has been decommissioned.
    case $? in 0 | 3) exit 0 ;; esac
    [ "$answer" = "$reported" ] || echo "$answer"
    reported="$answer"
    # A healthy cluster refuses because a topic has too few replicas, which waiting cannot change.
    if cluster health --ignore-copies >/dev/null; then
        exit 0
    fi
    sleep 1
done
