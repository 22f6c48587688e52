# Starts one server. Usage: server.sh NUMBER DATA_DIRECTORY CONFIGURATION MEMBERS
set -e
cd "$2"
echo "$1" >myid
{ cat "$3"; echo dataDir=./.; echo "$4" | tr , '\n'; } >zoo.cfg
jars=/usr/share/java
exec java -Xmx128m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 \
    -cp $jars/slf4j-simple.jar:$jars/zookeeper.jar org.apache.zookeeper.server.quorum.QuorumPeerMain zoo.cfg
