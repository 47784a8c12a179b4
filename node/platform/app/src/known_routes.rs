//! Persists the routes of the app's subscriptions across a restart of the node. The app trusts
//! events at these routes, so they must stay closed to external callers even if the app then fails
//! to list them.
//!
//! The node keeps running if it cannot read or write the file, because a healthy app lists its
//! routes again.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use callboard_base::blocking::spawn_blocking;
use callboard_base::tasks::{TaskKind, Tasks};
use callboard_os::small_files::{read_line, write_line};
use tokio::sync::watch;

use super::callback_routes::{CallbackRoutes, RouteSet};

/// The name of the file with the app's id and routes, in the directory of data about the app. It
/// exists only if the app has had routes.
const ROUTES_FILE: &str = "callback-routes";

/// Restores the routes from `dir`, and saves each change. Call it before the app's subscriptions
/// are fetched.
pub fn persist(routes: &CallbackRoutes, app_id: &str, dir: &Path, tasks: &Tasks) {
    let path = dir.join(ROUTES_FILE);
    match read(&path, app_id) {
        Ok(saved_routes) => routes.set_listed(saved_routes.iter().map(String::as_str)),
        Err(error) => {
            tracing::warn!(file = %path.display(), %error, "the app's earlier routes are not known")
        }
    }

    tasks.spawn(
        TaskKind::Service,
        "known-routes",
        save_changes(routes.listed(), app_id.to_owned(), path, tasks.clone()),
    );
}

/// Reads the saved routes if they belong to `app_id`. Another app may have had the same address,
/// and so the same directory.
fn read(path: &Path, app_id: &str) -> io::Result<RouteSet> {
    let Some(line) = read_line(path)? else {
        return Ok(RouteSet::new());
    };
    let (saved_app_id, routes): (String, RouteSet) = serde_json::from_str(&line)?;
    Ok(if saved_app_id == app_id {
        routes
    } else {
        RouteSet::new()
    })
}

async fn save_changes(
    mut listed: watch::Receiver<Arc<RouteSet>>,
    app_id: String,
    path: PathBuf,
    tasks: Tasks,
) {
    loop {
        tokio::select! {
            biased;
            () = tasks.stopping() => return,
            Ok(()) = listed.changed() => {}
        }

        let line = serde_json::to_string(&(&app_id, &**listed.borrow_and_update()));
        let file = path.clone();
        let written = spawn_blocking(move || write_line(&file, &line?)).await;
        if let Err(error) = written.unwrap_or_else(|join_error| Err(join_error.into())) {
            tracing::warn!(
                file = %path.display(),
                %error,
                "a restart would forget the app's routes"
            );
        }
    }
}
