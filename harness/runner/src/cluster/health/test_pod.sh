# The program of a test pod: a web server that acts when the harness asks for /cgi-bin/try?SECONDS,ACTION,TARGET[,PORT].
# What BusyBox prints depends on how it was built, so its messages are only quoted, and decide nothing.
# shellcheck shell=sh
set -e
mkdir -p /tmp/www/cgi-bin
cd /tmp/www
echo >small
printf '%32768s' '' >large
cat >cgi-bin/try <<'END'
#!/bin/sh
printf 'Content-Type: text/plain\r\n\r\n'
exec 2>&1 </dev/null
IFS=, read -r seconds action target port <<QUERY
$QUERY_STRING
QUERY
case $action in
download) timeout "$seconds" wget -q -Y off -O /dev/null "$target" && echo succeeded ;;
connect) timeout "$seconds" nc "$target" "$port" -e true && echo succeeded ;;
write) mkdir -p "$target/folder" && echo succeeded >"$target/folder/file" && cat "$target/folder/file" ;;
ask-address) timeout "$seconds" wget -q -Y off -O - "$target/cgi-bin/try?,tell-address" ;;
tell-address) echo "$REMOTE_ADDR" ;;
resolve)
    while read -r key domain _ && [ "$key" != search ]; do :; done </etc/resolv.conf
    timeout "$seconds" nslookup "$target.$domain"
    ;;
esac || echo "exit status $?"
END
chmod +x cgi-bin/try
trap 'exit 0' TERM
httpd -f -p "$1" &
echo listening
wait $!
