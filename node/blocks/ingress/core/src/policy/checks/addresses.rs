//! `AccessControl`: allows or denies a request by the address of its client.
//!
//! The addresses are those of `X-Forwarded-For`. The ingress writes that header, and keeps older
//! entries only if its peer is a trusted proxy. `True-Client-IP` does not count, because every
//! client can write it.

use std::net::{IpAddr, SocketAddr};

use http::{HeaderName, StatusCode};
use ipnet::IpNet;

use super::elements::refuse_others;
use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::fault::FlowFault;
use crate::template::MessageTemplate;
use crate::variable::{FlowState, VariableId};

/// Which of several forwarded addresses must be allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum JudgedAddresses {
    All,
    First,
    Last,
}

#[derive(Debug, Clone)]
enum RuleNetwork {
    Fixed(IpNet),
    /// The address and the mask, with a slash between them.
    Variable(MessageTemplate),
}

#[derive(Debug, Clone)]
pub struct AddressRules {
    /// Networks, and whether they are allowed. The first one that has the address decides.
    rules: Vec<(RuleNetwork, bool)>,
    allows_others: bool,
    judged: JudgedAddresses,
    /// Has the address of the client, in place of the header.
    variable: Option<VariableId>,
}

impl AddressRules {
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Self {
        refuse_others(
            element,
            "IPRules ValidateBasedOn ClientIPVariable IgnoreTrueClientIPHeader",
            "",
            compiler,
        );
        let empty = XmlElement::default();
        let given = element.child("IPRules").unwrap_or(&empty);
        refuse_others(given, "", "MatchRule", compiler);
        let mut rules = Vec::new();
        for rule in given.all("MatchRule") {
            refuse_others(rule, "", "SourceAddress", compiler);
            let is_allowed = allows(rule, "action", compiler);
            for source in rule.all("SourceAddress") {
                let text = format!(
                    "{}/{}",
                    source.trimmed(),
                    source.attribute("mask").unwrap_or_default()
                );
                let template = compiler.template(&text);
                match template.as_plain().map(network) {
                    None => rules.push((RuleNetwork::Variable(template), is_allowed)),
                    Some(Some(fixed)) => rules.push((RuleNetwork::Fixed(fixed), is_allowed)),
                    Some(None) => {
                        let text =
                            format!("line {}: {text} is no address with a mask", source.line);
                        compiler.problems.named("InvalidIPAddress", text);
                    }
                }
            }
        }
        let judged = match element.text_of("ValidateBasedOn") {
            None | Some("X_FORWARDED_FOR_ALL_IP") => JudgedAddresses::All,
            Some("X_FORWARDED_FOR_FIRST_IP") => JudgedAddresses::First,
            Some("X_FORWARDED_FOR_LAST_IP") => JudgedAddresses::Last,
            Some(other) => {
                compiler.problems.error(format!(
                    "line {}: <ValidateBasedOn> cannot be {other:?}",
                    element.line
                ));
                JudgedAddresses::All
            }
        };
        let variable = element
            .text_of("ClientIPVariable")
            .map(|name| compiler.variable(name));
        Self {
            rules,
            allows_others: allows(given, "noRuleMatchAction", compiler),
            judged,
            variable,
        }
    }

    pub fn run(&self, state: &FlowState) -> Result<(), FlowFault> {
        for client in self.clients(state) {
            let address = client
                .parse::<IpAddr>()
                .or_else(|_| client.parse::<SocketAddr>().map(|socket| socket.ip()));
            let is_allowed = match address {
                Ok(address) => self.is_allowed(address.to_canonical(), state)?,
                Err(_) if self.variable.is_some() => return Err(invalid_variable()),
                Err(_) => false,
            };
            if !is_allowed {
                let text = format!("Access Denied for client ip : {client}");
                return Err(FlowFault::new(
                    StatusCode::FORBIDDEN,
                    "accesscontrol.IPDeniedAccess",
                    text,
                ));
            }
        }
        Ok(())
    }

    /// At least one text.
    fn clients(&self, state: &FlowState) -> Vec<String> {
        if let Some(variable) = self.variable {
            return vec![state.text(variable).unwrap_or_default().trim().to_owned()];
        }
        let (header, peer) = (
            HeaderName::from_static("x-forwarded-for"),
            &state.facts.client.ip,
        );
        let request = state.message(VariableId::REQUEST);
        let mut all: Vec<String> = request
            .map(|request| request.header_values(&header).collect())
            .unwrap_or_default();
        // If others are before it, the peer is a trusted proxy, and not the client.
        if all.last() == Some(peer) {
            all.pop();
        }
        match self.judged {
            JudgedAddresses::All => {}
            JudgedAddresses::First => all.truncate(1),
            JudgedAddresses::Last => all = all.pop().into_iter().collect(),
        }
        if all.is_empty() {
            vec![peer.clone()]
        } else {
            all
        }
    }

    fn is_allowed(&self, address: IpAddr, state: &FlowState) -> Result<bool, FlowFault> {
        for (rule, is_allowed) in &self.rules {
            let known = match rule {
                RuleNetwork::Fixed(fixed) => Some(*fixed),
                RuleNetwork::Variable(template) => template
                    .render(state, false)
                    .ok()
                    .as_deref()
                    .and_then(network),
            };
            if known.ok_or_else(invalid_variable)?.contains(&address) {
                return Ok(*is_allowed);
            }
        }
        Ok(self.allows_others)
    }
}

/// Reads the only attribute of the element: `ALLOW` or `DENY`. Without it, the element allows.
fn allows(element: &XmlElement, attribute: &str, compiler: &mut BundleCompiler<'_>) -> bool {
    let XmlElement { line, name, .. } = element;
    let action = element
        .attribute(attribute)
        .unwrap_or("ALLOW")
        .to_ascii_uppercase();
    if !["ALLOW", "DENY"].contains(&&*action)
        || element
            .attributes
            .iter()
            .any(|(known, _)| known != attribute)
    {
        compiler.problems.error(format!(
            "line {line}: <{name}> takes only {attribute}, with ALLOW or DENY"
        ));
    }
    action == "ALLOW"
}

/// Reads `address/mask`. An empty mask means the one address.
fn network(text: &str) -> Option<IpNet> {
    let (address, mask) = text.rsplit_once('/')?;
    let address: IpAddr = address.trim().parse().ok()?;
    if mask.is_empty() {
        Some(address.into())
    } else {
        IpNet::new(address, mask.trim().parse().ok()?).ok()
    }
}

fn invalid_variable() -> FlowFault {
    FlowFault::of_step(
        "accesscontrol",
        "InvalidIPAddressInVariable",
        "A variable has no valid IP address",
    )
}
