# The program of a test pod: a web server that sends a request of its own when the harness asks for /cgi-bin/try.
# shellcheck shell=sh
set -e
mkdir -p /tmp/www/cgi-bin
cd /tmp/www
echo >small
printf '%32768s' '' >large
cat >cgi-bin/try <<'END'
#!/bin/sh
printf 'Content-Type: text/plain\r\n\r\n'
exec 2>&1
seconds=${QUERY_STRING%%,*} target=${QUERY_STRING#*,}
case $target in
http:*) timeout "$seconds" wget -q -Y off -O /dev/null "$target" && echo answered ;;
*)
    while read -r key domain _ && [ "$key" != search ]; do :; done </etc/resolv.conf
    timeout "$seconds" nslookup "$target.$domain"
    ;;
esac
END
chmod +x cgi-bin/try
trap 'exit 0' TERM
httpd -f -p "$1" &
echo listening
wait $!
