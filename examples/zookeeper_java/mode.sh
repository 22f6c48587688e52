# Exits with 0 if a server serves clients, and prints whether it is the leader. Usage: mode.sh HOST PORT
exec 3<>"/dev/tcp/$1/$2" || exit
echo srvr >&3
while read -r -t 1 name value <&3; do
    case "$name $value" in
    "Mode: leader" | "Mode: standalone") echo true && exit ;;
    "Mode: follower") echo false && exit ;;
    esac
done
exit 1
