# The annotations that the charts and guides of popular applications set or suggest, without their prefix. Snippets are
# shortened, and keep each kind of directive. `requests` has paths, each with a part of its response; by default, `/` must
# reach the backend. `path` is that of the Ingress.
- names: [Airflow, Forgejo, Ghost, Home Assistant, Jellyfin, Jenkins, JupyterHub, Kibana, PhotoPrism, Pi-hole, Plex, Rocket.Chat,
    Sonarr, Vault, docker-registry, n8n]
- names: [Gitea, Harbor, Immich, Mastodon, Nexus, Paperless-ngx, SonarQube]
  annotations: {proxy-body-size: 64m, ssl-redirect: "true"}
- names: [Nextcloud]
  annotations:
    proxy-body-size: 4G
    affinity: cookie
    enable-cors: "true"
    cors-allow-headers: X-Forwarded-For
    server-snippet: |
      server_tokens off;
      proxy_hide_header X-Powered-By;
      rewrite ^/.well-known/webfinger /index.php/.well-known/webfinger last;
      rewrite ^/.well-known/host-meta.json /public.php?service=meta;
      location = /.well-known/caldav { return 301 $scheme://$host/remote.php/dav; }
      location = /robots.txt { allow all; log_not_found off; access_log off; }
      location ~ ^/(?:config|data)/ { deny all; }
  requests:
    /: a HTTP
    /.well-known/webfinger?r=1: GET /index.php/.well-known/webfinger?r=1
    /.well-known/host-meta.json: GET /public.php?service=meta
    /.well-known/caldav: "location: http://app.test/remote.php/dav"
    /config/config.php: "403"
- names: [Vaultwarden]
  annotations: {custom-headers: headers, connection-proxy-header: keep-alive, enable-cors: "true", limit-connections: "25",
    limit-rps: "15", proxy-body-size: 1024m, proxy-connect-timeout: "10", proxy-send-timeout: "1800", proxy-read-timeout: "1800"}
  requests: {/: "request-id: "}
- names: [GitLab]
  annotations: {proxy-body-size: "0", proxy-read-timeout: "900", proxy-connect-timeout: "15", service-upstream: "true",
    proxy-request-buffering: "off", proxy-buffering: "off", custom-http-errors: "", backend-protocol: https,
    proxy-ssl-verify: "on", proxy-ssl-name: backend.test, proxy-ssl-secret: app/backend}
- names: [Grafana]
  annotations: {rewrite-target: /$1, use-regex: "true"}
  path: /grafana/?(.*)
  requests: {/grafana/login: GET /login}
- names: [OnlyOffice]
  annotations: {rewrite-target: /$2, use-regex: "true", x-forwarded-prefix: /office}
  path: /office(/|$)(.*)
  requests: {/office/a: "> x-forwarded-prefix: /office"}
- names: [Prometheus, Longhorn]
  annotations: {auth-type: basic, auth-secret: users, auth-realm: "Sign in ", ssl-redirect: "false", proxy-body-size: 10000m}
  requests: {/: "401", "/|authorization: Basic YTpi": a HTTP}
- names: [Argo CD, Kubernetes Dashboard]
  annotations: {force-ssl-redirect: "true", ssl-passthrough: "true", backend-protocol: HTTPS}
  requests: {/: "308"}
- names: [Keycloak, Rancher]
  annotations: {proxy-buffer-size: 128k, proxy-connect-timeout: "30", proxy-read-timeout: "1800", proxy-send-timeout: "1800"}
  path: ""
- names: [Authentik, Authelia]
  annotations:
    auth-url: http://b.app.svc.cluster.local:80/auth
    auth-method: GET
    auth-signin: https://login.test/start?rd=$scheme://$http_host$escaped_request_uri
    auth-response-headers: Set-Cookie,X-User
    auth-snippet: proxy_set_header X-Forwarded-Host $http_host;
  requests: {/: "> x-user: b", "/|status-b: 401": "rd=http://app.test%2F"}
- names: [oauth2-proxy]
  annotations:
    auth-url: http://b.app.svc/oauth2/auth
    auth-signin: https://$host/oauth2/start?rd=$scheme://$best_http_host$request_uri
    auth-response-headers: Authorization, X-Auth-Request-User
    proxy-buffers-number: "4"
    proxy-busy-buffers-size: 256k
  requests: {/: a HTTP, "/|status-b: 401": https://app.test/oauth2/start}
- names: [MinIO, Portainer]
  annotations: {secure-backends: "true", backend-protocol: HTTPS, whitelist-source-range: 0.0.0.0/0, proxy-ssl-verify: "off",
    rewrite-target: /, proxy-body-size: "0", server-snippet: client_max_body_size 0;}
- names: [Artifactory]
  annotations:
    configuration-snippet: |
      proxy_pass_header Server;
      proxy_set_header X-Base-Url https://app.test;
      rewrite ^/(v2)/([^\/]*)/(.*) /artifactory/$2/$1/$3;
  requests: {/v2/repository/tags: GET /artifactory/repository/v2/tags, /: "> x-base-url: https://app.test"}
- names: [Mattermost]
  annotations: {proxy-buffering: "on", configuration-snippet: "proxy_cache files; proxy_cache_lock on;"}
- names: [Matrix Synapse, Sentry]
  annotations: {use-regex: "true"}
  path: /api/(v[1-9][0-9]*|unstable)/rooms/.*/(join|leave)
  requests: {/api/v1/rooms/%21a%3Ab%2Ec/join: GET /api/v1/rooms/%21a%3Ab%2Ec/join}
- names: [WordPress]
  annotations: {from-to-www-redirect: "true"}
- names: [Open WebUI]
  annotations: {permanent-redirect: "https://chat.test"}
  requests: {/: "location: https://chat.test"}
- names: [Uptime Kuma]
  annotations: {proxy-read-timeout: "3600", server-snippets: "location / { proxy_set_header Upgrade $http_upgrade; }"}
- names: [Collabora]
  annotations: {upstream-hash-by: $arg_WOPISrc, proxy-body-size: "0"}
- names: [Zitadel]
  annotations: {backend-protocol: GRPC, configuration-snippet: grpc_set_header Host $host;}
  requests: {/: a HTTP/2.0}
