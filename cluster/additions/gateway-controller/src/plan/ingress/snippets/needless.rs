//! The directives that restrict nothing, and that the proxy does not follow. A final `*` stands for any rest of a name.

/// The proxy has their effect anyway, or they only tune nginx.
const TUNING: &str = "proxy_http_version proxy_buffer* proxy_busy_buffers_size proxy_request_buffering proxy_pass_header \
    proxy_max_temp_file_size proxy_temp_file_write_size proxy_headers_hash_* proxy_socket_keepalive proxy_no_cache \
    proxy_cache_bypass proxy_ignore_headers proxy_ssl_server_name proxy_ssl_session_reuse grpc_buffer_size \
    grpc_socket_keepalive grpc_ssl_server_name client_body_buffer_size client_header_buffer_size client_body_timeout \
    client_header_timeout large_client_header_buffers keepalive_* send_timeout sendfile* tcp_no* lingering_* http2* \
    reset_timedout_connection chunked_transfer_encoding server_tokens log_not_found log_subrequest rewrite_log error_log \
    uninitialized_variable_warn resolver* etag if_modified_since absolute_redirect port_in_redirect \
    server_name_in_redirect ssl_session_* ssl_stapling* ssl_buffer_size auth_request_set types";
/// Users may miss their effect, so they get an event.
const IGNORED: &str = "proxy_cache* gzip* brotli* sub_filter* charset* error_page proxy_intercept_errors limit_rate* \
    access_log client_max_body_size proxy_connect_timeout proxy_read_timeout proxy_send_timeout proxy_next_upstream* \
    grpc_connect_timeout grpc_read_timeout grpc_send_timeout grpc_next_upstream* proxy_cookie_* proxy_redirect \
    proxy_ignore_client_abort proxy_force_ranges proxy_ssl_ciphers proxy_ssl_protocols ssl_ciphers ssl_protocols ssl_ecdh_curve \
    ssl_prefer_server_ciphers merge_slashes opentelemetry* opentracing* root index autoindex underscores_in_headers \
    ignore_invalid_headers";

fn is_listed(list: &str, name: &str) -> bool {
    list.split_whitespace()
        .any(|listed| listed.strip_suffix('*').map_or(listed == name, |start| name.starts_with(start)))
}

/// Returns whether an event should name the directive; `None` if it may restrict access.
pub fn is_reported(words: &[&str]) -> Option<bool> {
    match words {
        ["proxy_ssl_verify" | "grpc_ssl_verify" | "modsecurity" | "auth_basic", "off"]
        | ["satisfy", "all"] => Some(false),
        [name, ..] if is_listed(TUNING, name) => Some(false),
        [name, rest @ ..] if is_listed(IGNORED, name) => Some(!matches!(rest, ["off" | "0"])),
        _ => None,
    }
}
