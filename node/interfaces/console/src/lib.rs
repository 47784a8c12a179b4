//! The web console of a node. It is a client of the cluster API, and has no rights of its own: it
//! sends each request through a [`ConsoleBackend`], with the credentials of its user.
//!
//! ```text
//! server    the port: headers of every response, files, login, the frame around a page
//! guard     which requests are refused because another site may have sent them
//! visit     one request of a user, and its requests to the cluster API
//! pages     one function for each page: it queries the cluster API, and arranges the responses
//! forms     the fields of a form, and the request that it stands for
//! actions   the POSTs below /do/
//! downloads the whole payloads of workflows, as files
//! view      the parts of a page. Only the templates write HTML, and they escape every text
//! drawings  charts, the ring and the map of calls, as SVG
//! words     relative times, sentences and JSON for people
//! ```
//!
//! **There are no cookies,** because a browser sends them to all ports of a host, and so to the
//! user's apps. The console's JavaScript (*the script*) keeps a session in the storage of the
//! console's origin, and sends it as `Authorization`. So if the cluster requires tokens, a browser
//! first gets the login page, and the script then fetches the same address with its session.
//!
//! The script fetches a live page again every two seconds, and changes only the elements that
//! differ.
//!
//! | for tests | what |
//! |---|---|
//! | `main[data-page]` | the name of the page, or `login` |
//! | `#connection[data-state]` | `live`, `paused` or `offline`; `#offline` is the banner |
//! | `section#ID` | a panel; `pages` lists them. `tr[data-key]` is a row, `.empty` an empty list |
//! | `[data-tone]` | `good`, `warn`, `bad` or `plain`, on badges, rows and notices |
//! | `form[data-action]` | an action, by its name in `forms`; `#confirm-yes` confirms it |
//! | `.outcome[data-ok]` | its result, in the `output` of the form or in `#toasts` |
//! | `#search`, `#login input` | the search for actors; the field for a token |
//!
//! # Terms
//!
//! - A *parked* event is one that a consumer group has given up on, kept for an operator to
//!   redeliver or discard.
//! - A *step* of a trace is one timed part of a call on one node.

mod actions;
mod downloads;
mod drawings;
mod forms;
mod guard;
mod pages;
mod server;
mod submissions;
mod view;
mod visit;
mod words;

pub use server::ConsoleServer;
pub use visit::{BackendResponse, ConsoleBackend};
