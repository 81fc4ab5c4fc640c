/**
 * Debian's nginx as a lab web server, for cases where the built-in server would be the bottleneck. It serves the host
 * name, a file to download, PUT uploads, and its request count at `/status`. Its `/work` responds immediately.
 */

/** Size of a download and an upload: far above any buffer on the way, so that windows, super-packets and cuts are exercised. */
export const BODY_BYTES = 10 * 1024 * 1024

const CONFIG = `
worker_processes 1;
pid $DPR_DIR/nginx.pid;
error_log $DPR_DIR/error.log;
events { worker_connections 4096; }
http {
  access_log off;
  keepalive_timeout 600;
  keepalive_requests 100000000;
  client_body_temp_path $DPR_DIR/body;
  proxy_temp_path $DPR_DIR/proxy;
  fastcgi_temp_path $DPR_DIR/fastcgi;
  uwsgi_temp_path $DPR_DIR/uwsgi;
  scgi_temp_path $DPR_DIR/scgi;
  client_max_body_size 2g;
  server {
    listen 80 backlog=4096;
    $LISTEN_IPV6
    add_header x-dpr-host $DPR_HOST always;
    location = / { return 200 "$DPR_HOST\\n"; }
    location = /work { return 200 "$DPR_HOST\\n"; }
    location = /status { stub_status; }
    location /files/ { root $DPR_DIR; dav_methods PUT; create_full_put_path on; }
  }
}`

/** Shell command for `labUp({ server })`: writes the configuration, makes the file, becomes nginx. */
export const NGINX_SERVER = [
  'umask 022',
  `case "$DPR_PUBLISHED" in *:*) LISTEN_IPV6='listen [::]:80 backlog=4096;' ;; esac`,
  'mkdir -p "$DPR_DIR/files"',
  'chmod 777 "$DPR_DIR" "$DPR_DIR/files"',
  `head -c ${BODY_BYTES} /dev/urandom > "$DPR_DIR/files/down"`,
  `cat > "$DPR_DIR/nginx.conf" <<END${CONFIG}\nEND`,
  'exec nginx -c "$DPR_DIR/nginx.conf" -g "daemon off; user root;"',
].join('\n')

/** The same server, also on port 443 with a self-signed certificate. */
export const NGINX_TLS_SERVER = [
  'mkdir -p "$DPR_DIR"',
  'openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 90 -subj /CN=dpr.test ' +
    '-addext subjectAltName=DNS:dpr.test -keyout "$DPR_DIR/key.pem" -out "$DPR_DIR/site.pem"',
  NGINX_SERVER.replace(
    'server {',
    'server { listen 443 ssl; ssl_protocols TLSv1.2 TLSv1.3; ssl_certificate site.pem; ssl_certificate_key key.pem;',
  ),
].join('\n')
