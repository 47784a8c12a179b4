//! The console's pages for the routes and API proxies that this node's HTTP ingress serves, and for
//! the trace of one request through a proxy.

use callboard_admin::client::AdminClient;
use callboard_admin::cluster::{ProxiesAnswer, ProxyTraceAnswer, ProxyTraceVariable};
use callboard_admin::requests::{ListProxies, TraceProxy};
use callboard_util::human;

use super::parts::{render_result, row_key};
use crate::drawings::bar;
use crate::view::{
    ConsolePage, DataTable, Markup, Tone, badge, code, dash, inline, link, notice, panel, plain,
};
use crate::visit::{PageVisit, url};

pub async fn list_page(visit: &PageVisit) -> ConsolePage {
    let response = visit.request(ListProxies {}).await;
    let lead = match &response {
        Ok(ProxiesAnswer {
            ingress: Some(name),
            port: Some(port),
            ..
        }) => format!("What the enrolled ingress {name} serves on port {port}."),
        Ok(ProxiesAnswer {
            port: Some(port),
            environment,
            ..
        }) => {
            format!("What this node serves on port {port}, in the environment {environment}.")
        }
        Ok(_) => "This node has no ingress. --ingress-port opens one.".to_owned(),
        Err(_) => String::new(),
    };

    let page = ConsolePage::new("proxies", "/proxies", "Proxies").lead(lead);
    page.with(panel("proxies", "").body(render_result(&response, proxy_table)))
}

fn proxy_table(response: &ProxiesAnswer) -> Markup {
    let mut table = DataTable::new(&["Name", "Base paths", "Target", ">Revision", "*State", ">"]);
    for proxy in &response.proxies {
        let (kind, revision) = match proxy.kind.as_str() {
            "route" => ("route", dash()),
            "sharedflow" => ("shared flow", plain(proxy.revision)),
            _ => ("", plain(proxy.revision)),
        };
        let state = match &proxy.error {
            Some(error) => badge(Tone::Bad, "has a mistake").note(error),
            None => badge(Tone::Good, "deployed"),
        };
        let trace = url("/proxy", &[("name", proxy.name.as_str())]);
        let cells = [
            inline("strong", &proxy.name).note(kind),
            if proxy.paths.is_empty() {
                dash()
            } else {
                inline("mono", proxy.paths.join(", "))
            },
            proxy
                .target
                .as_ref()
                .map_or_else(dash, |target| inline("mono", target)),
            revision,
            state,
            if proxy.kind != "sharedflow" && !proxy.paths.is_empty() {
                link("button", "Trace", trace)
            } else {
                Markup::default()
            },
        ];
        table.row(row_key(&[&proxy.kind, &proxy.name]), Tone::Plain, cells);
    }

    table.render_or_placeholder(
        "This node serves no route or proxy",
        "To learn how to add one, run: callboard help ingress",
    )
}

pub fn page(visit: &PageVisit) -> ConsolePage {
    let name = visit.query.get("name");
    let request = TraceProxy {
        name: name.to_owned(),
        wait: Some(30),
    };
    let form = visit
        .form(&request, "Trace the next request")
        .primary()
        .with_output();
    let hint = "press the button, then send it a request within 30 seconds";

    ConsolePage::new("proxy", "/proxies", name)
        .lead("What each step reads, writes and decides. The values of secrets are hidden.")
        .with(panel("trace", "Trace").hint(hint).body(form.into_markup()))
}

/// Renders the result of the `trace` action.
pub fn render_trace(trace: &ProxyTraceAnswer) -> Markup {
    // The length of the time axis: the whole request, or the end of its last step if that is later.
    let total = trace
        .steps
        .iter()
        .map(|step| step.begun as f64 + step.took as f64)
        .fold(trace.took as f64, f64::max);

    let mut table = DataTable::new(&["Step", "Result", "*Variables", "Time", ">Took"]);
    for (index, step) in trace.steps.iter().enumerate() {
        let (class, result) = match &step.fault {
            Some(fault) => ("bad", badge(Tone::Bad, "fault").note(fault)),
            None if step.skipped => ("waits", badge(Tone::Plain, "skipped")),
            None => ("", badge(Tone::Good, "ran")),
        };
        let variables =
            variable_list("Reads", &step.read).and(variable_list("Writes", &step.written));
        let cells = [
            inline("strong nowrap", &step.step).note(&step.flow),
            result,
            if variables.is_empty() {
                dash()
            } else {
                variables
            },
            bar(class, step.begun as f64, step.took as f64, total),
            plain(human::millis(step.took as f64)),
        ];
        table.row(index, Tone::Plain, cells);
    }

    let title = format!(
        "{}: status {} in {}",
        trace.request,
        trace.status,
        human::millis(trace.took as f64)
    );
    let tone = if trace.status < 400 {
        Tone::Good
    } else {
        Tone::Bad
    };
    notice(tone, &title, Markup::default())
        .and(table.render_or_placeholder("The request has passed no step", ""))
}

fn variable_list(label: &str, variables: &[ProxyTraceVariable]) -> Markup {
    let line = |variable: &ProxyTraceVariable| {
        format!(
            "{} = {}",
            variable.name,
            variable.value.as_deref().unwrap_or("(no value)")
        )
    };
    let lines: Vec<String> = variables.iter().map(line).collect();

    if lines.is_empty() {
        Markup::default()
    } else {
        inline("note", label).and(code(&lines.join("\n")))
    }
}
