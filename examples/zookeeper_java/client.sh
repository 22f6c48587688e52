# Starts the client. The flags shorten the start of the JVM, and keep its warnings out of the replies.
jars=/usr/share/java
exec java -Xmx64m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -XX:-UsePerfData -Xlog:disable -Xlog:all=warning:stderr \
    -cp "$(dirname "$0"):$jars/slf4j-nop.jar:$jars/zookeeper.jar" Client
