//! The dashboard's files, which are embedded in the binary.

use axum::Router;
use axum::http::header;
use axum::routing::get;

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

const SCRIPT: &str = "text/javascript; charset=utf-8";
const STYLE: &str = "text/css; charset=utf-8";

/// Path, media type and content.
const FILES: [(&str, &str, &[u8]); 5] = [
    ("/", "text/html; charset=utf-8", include_bytes!("../dashboard/dist/index.html")),
    ("/ui/app.js", SCRIPT, include_bytes!("../dashboard/dist/app.js")),
    ("/ui/app.css", STYLE, include_bytes!("../dashboard/dist/app.css")),
    ("/ui/terminal.js", SCRIPT, include_bytes!("../dashboard/dist/terminal.js")),
    ("/ui/terminal.css", STYLE, include_bytes!("../dashboard/dist/terminal.css")),
];

/// The files hold no data, so they need no token.
pub fn files() -> Router {
    FILES.into_iter().fold(Router::new(), |router, (path, media_type, content)| {
        let headers = [
            (header::CONTENT_TYPE, media_type),
            (header::CONTENT_SECURITY_POLICY, POLICY),
            (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
            (header::REFERRER_POLICY, "no-referrer"),
            (header::CACHE_CONTROL, "no-cache"),
        ];
        router.route(path, get(move || std::future::ready((headers.clone(), content))))
    })
}
