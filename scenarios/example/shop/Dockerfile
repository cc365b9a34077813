FROM docker.io/library/busybox:1.37
COPY index.html /var/www/
CMD ["httpd", "-f", "-p", "8080", "-h", "/var/www"]
