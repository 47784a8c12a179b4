//! `AccessControl`: allows or denies a request by the address of its client.
//!
//! The addresses are those of `X-Forwarded-For`. The ingress writes that header, and keeps older
//! entries only if its peer is a trusted proxy. `True-Client-IP` does not count, because every
//! client can write it.

use std::net::{IpAddr, SocketAddr};

use http::{HeaderName, StatusCode};
use ipnet::IpNet;

use super::elements::refuse_unknown_children;
use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::fault::FlowFault;
use crate::template::MessageTemplate;
use crate::variable::{FlowState, VariableId};

/// Which of several forwarded addresses must be allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CheckedAddresses {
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
    checked_addresses: CheckedAddresses,
    /// The variable that holds the client's address, instead of the header.
    variable: Option<VariableId>,
}

impl AddressRules {
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Self {
        refuse_unknown_children(
            element,
            "IPRules ValidateBasedOn ClientIPVariable IgnoreTrueClientIPHeader",
            "",
            compiler,
        );
        let empty = XmlElement::default();
        let ip_rules = element.child("IPRules").unwrap_or(&empty);
        refuse_unknown_children(ip_rules, "", "MatchRule", compiler);

        let mut rules = Vec::new();
        for rule in ip_rules.children_named("MatchRule") {
            refuse_unknown_children(rule, "", "SourceAddress", compiler);
            let is_allowed = parse_allow_action(rule, "action", compiler);
            for source in rule.children_named("SourceAddress") {
                let text = format!(
                    "{}/{}",
                    source.trimmed_text(),
                    source.attribute("mask").unwrap_or_default()
                );
                let template = compiler.template(&text);
                match template.as_plain().map(parse_network) {
                    None => rules.push((RuleNetwork::Variable(template), is_allowed)),
                    Some(Some(fixed)) => rules.push((RuleNetwork::Fixed(fixed), is_allowed)),
                    Some(None) => {
                        let text =
                            format!("line {}: {text} is no address with a mask", source.line);
                        compiler.problems.error_with_code("InvalidIPAddress", text);
                    }
                }
            }
        }

        let checked_addresses = match element.child_text("ValidateBasedOn") {
            None | Some("X_FORWARDED_FOR_ALL_IP") => CheckedAddresses::All,
            Some("X_FORWARDED_FOR_FIRST_IP") => CheckedAddresses::First,
            Some("X_FORWARDED_FOR_LAST_IP") => CheckedAddresses::Last,
            Some(other) => {
                compiler.problems.error(format!(
                    "line {}: <ValidateBasedOn> cannot be {other:?}",
                    element.line
                ));
                CheckedAddresses::All
            }
        };
        let variable = element
            .child_text("ClientIPVariable")
            .map(|name| compiler.variable(name));

        Self {
            rules,
            allows_others: parse_allow_action(ip_rules, "noRuleMatchAction", compiler),
            checked_addresses,
            variable,
        }
    }

    pub fn run(&self, state: &FlowState) -> Result<(), FlowFault> {
        for client in self.client_addresses(state) {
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

    /// Returns the addresses to check, of which there is at least one.
    fn client_addresses(&self, state: &FlowState) -> Vec<String> {
        if let Some(variable) = self.variable {
            return vec![state.text(variable).unwrap_or_default().trim().to_owned()];
        }

        let header = HeaderName::from_static("x-forwarded-for");
        let peer = &state.facts.client.ip;
        let request = state.message(VariableId::REQUEST);
        let mut addresses: Vec<String> = request
            .map(|request| request.header_values(&header).collect())
            .unwrap_or_default();
        // The ingress has appended its peer. If other addresses precede it, the peer is a trusted
        // proxy, and not the client.
        if addresses.last() == Some(peer) {
            addresses.pop();
        }

        match self.checked_addresses {
            CheckedAddresses::All => {}
            CheckedAddresses::First => addresses.truncate(1),
            CheckedAddresses::Last => addresses = addresses.pop().into_iter().collect(),
        }
        if addresses.is_empty() {
            vec![peer.clone()]
        } else {
            addresses
        }
    }

    fn is_allowed(&self, address: IpAddr, state: &FlowState) -> Result<bool, FlowFault> {
        for (rule, is_allowed) in &self.rules {
            let subnet = match rule {
                RuleNetwork::Fixed(fixed) => Some(*fixed),
                RuleNetwork::Variable(template) => {
                    let ignores_unresolved = false;
                    let rendered = template.render(state, ignores_unresolved).ok();
                    rendered.as_deref().and_then(parse_network)
                }
            };
            if subnet.ok_or_else(invalid_variable)?.contains(&address) {
                return Ok(*is_allowed);
            }
        }
        Ok(self.allows_others)
    }
}

/// Reads the only attribute of the element: `ALLOW` or `DENY`. Without it, the element allows.
fn parse_allow_action(
    element: &XmlElement,
    attribute: &str,
    compiler: &mut BundleCompiler<'_>,
) -> bool {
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
fn parse_network(text: &str) -> Option<IpNet> {
    let (address, mask) = text.rsplit_once('/')?;
    let address: IpAddr = address.trim().parse().ok()?;
    if mask.is_empty() {
        Some(address.into())
    } else {
        IpNet::new(address, mask.trim().parse().ok()?).ok()
    }
}

fn invalid_variable() -> FlowFault {
    FlowFault::for_step(
        "accesscontrol",
        "InvalidIPAddressInVariable",
        "A variable has no valid IP address",
    )
}
