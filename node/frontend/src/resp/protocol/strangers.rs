//! Recognizes and turns away the clients that may not use the port.

use crate::resp::commands::Command;
use crate::resp::parser::Args;

/// Redis's text, with the names of Caskade's settings.
pub(super) const PROTECTED: &str = "-DENIED Caskade is running in protected mode because protected mode is \
    enabled and no password is set for the default user. In this mode connections are only accepted from \
    the loopback interface. If you want to connect from external computers to Caskade you may adopt one of \
    the following solutions: 1) Set an authentication password for the default user: give the node \
    requirepass, or send 'ACL SETUSER default resetpass >password' from the loopback interface (with an ACL \
    file, 'ACL SAVE' makes it permanent). 2) Demand client certificates: give the node tls_cert, tls_key, \
    tls_ca and tls_auth_clients=yes. 3) Just disable protected mode by giving the node \
    protected_mode=false, and then restarting it, however MAKE SURE Caskade is not publicly accessible from \
    internet if you do so. NOTE: You only need to do one of the above things in order for the server to \
    start accepting connections from the outside.\r\n";

/// Returns whether this is a line of an HTTP request: its first line, or, as in Redis, `POST` or `Host:` in
/// any form. A complete command such as `SET a HTTP/1.1` is not.
pub(super) fn is_http(command: Option<&Command>, args: Args<'_>) -> bool {
    let name = args.get(0);
    let is = |word: &[u8]| name.eq_ignore_ascii_case(word);
    command.is_none_or(|command| !command.arity_fits(args))
        && (is(b"post") || is(b"host:") || args.len() == 3 && args.get(2).starts_with(b"HTTP/"))
}
