# shellcheck shell=sh
# Arguments: TIMEOUT, then KIND HOST PORT SAMPLES for each target. Writes "INDEX OUTCOME SUCCEEDED FAILED [ADDRESS...]"
# for each target, with "late=COUNT" if handshakes took a second. Then writes
# "listen ADDRESS:PORT" for each listening TCP socket and "udp ADDRESS:PORT" for each UDP socket if
# LISTENERS is set, and "end".
for tool in nc nslookup netstat timeout awk sleep true; do
    command -v "$tool" >/dev/null || { echo "$tool is missing" >&2; exit 1; }
done
exec >>/dev/termination-log
wait=$1
shift

# BusyBox has two variants of nc. Both close the connection without sending data.
case $(nc --help 2>&1) in
*-z*) dial() { ${limit:+timeout "$limit"} nc -vv -z -w "$wait" "$1" "$2"; } ;;
*) dial() { ${limit:+timeout "$limit"} nc -w "$wait" "$1" "$2" -e true; } ;;
esac

# Sets `now` in hundredths of a second. The leading 1 keeps "08" from being read as octal.
read_clock() {
    IFS='. ' read -r seconds hundredths _ </proc/uptime
    now=$((seconds * 100 + 1$hundredths))
}

connect() {
    succeeded=0 failed=0 late=''
    while [ "$succeeded" -lt "$4" ] && [ "$failed" -lt 2 ]; do
        read_clock
        started=$now
        if error=$(dial "$2" "$3" 2>&1 </dev/null); then
            outcome=reached succeeded=$((succeeded + 1))
            read_clock
            # The time for a host name includes its lookup.
            if [ -z "$limit" ] && [ $((now - started)) -ge 100 ]; then late=$((late + 1)); fi
            sleep 0.05 # A burst could fill a small server's accept queue.
            continue
        fi
        failed=$((failed + 1))
        case $error in
        *refused*) outcome=refused ;;
        *"timed out"*) outcome=timeout ;;
        *unreachable* | *"No route"*) outcome=unreachable ;;
        *"bad address"*) outcome=unresolved ;;
        *) outcome=failed ;;
        esac
    done
    echo "$1 $outcome $succeeded $failed${late:+ late=$late}"
}

# The first search domain is NAMESPACE.svc.CLUSTER-DOMAIN.
resolve() {
    domain=$(awk '$1 == "search" { sub(/\.$/, "", $2); print $2; exit }' /etc/resolv.conf)
    response=$(timeout 8 nslookup "$2${domain:+.$domain}" 2>&1)
    addresses=$(echo "$response" |
        awk '/^Name:/ { found = 1 } found && sub(/^Address[ 0-9]*:/, "") && count++ < 4 { printf " %s", $1 }')
    case $addresses:$response in
    " "*) echo "$1 reached 1 0$addresses" ;;
    *"no servers"*) echo "$1 timeout 0 1" ;;
    *"t find"* | *"t resolve"* | *Server:*) echo "$1 unresolved 0 1" ;;
    *) echo "$1 timeout 0 1" ;;
    esac
}

index=0
while [ $# -gt 0 ]; do
    case $1 in
    address) limit='' connect "$index" "$2" "$3" "$4" & ;;
    host) limit=5 connect "$index" "$2" "$3" "$4" & ;;
    name) resolve "$index" "$2" & ;;
    esac
    index=$((index + 1))
    shift 4
done
wait
if [ -n "${LISTENERS:-}" ]; then
    netstat -ltn 2>/dev/null | awk '$6 == "LISTEN" && !seen[$4]++ { print "listen", $4 }'
    # The kubelet truncates a long termination message.
    netstat -lun 2>/dev/null | awk '$1 ~ /^udp/ && !seen[$4]++ && count++ < 20 { print "udp", $4 }'
fi
echo end
