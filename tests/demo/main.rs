//! `make demo`: a small cluster with a small actor app. The demo reports what happens to them while
//! it happens.
//!
//! Without arguments it tells the story: it starts nodes with the commands it prints, each with the
//! app as its child, and calls the actors all the time, while a node dies, comes back, joins and
//! leaves. It measures every number it prints, or queries the nodes for it. At the end the nodes
//! keep running, and the demo prints how to use and how to stop them; `KEEP=0` stops them. With
//! `app` the program *is* the app, which is all that a user would have to write.
//!
//! `story` has the steps, `stage` starts the nodes, `audience` makes the background calls, and
//! `app` is the actor app.

mod app;
mod audience;
mod stage;
mod story;

use std::env;

fn main() -> anyhow::Result<()> {
    let runtime = tokio::runtime::Runtime::new()?;
    match env::args().nth(1).as_deref() {
        None => runtime.block_on(story::run()),
        Some("app") => runtime.block_on(app::serve()),
        Some(other) => anyhow::bail!("{other:?} is neither nothing nor `app`"),
    }
}
