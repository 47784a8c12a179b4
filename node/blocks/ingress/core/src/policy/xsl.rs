//! Apigee's `XSL` policy, which transforms a document with a stylesheet of the bundle (XSLT 1.0,
//! W3C, 1999).

use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::extract::xslt::XsltSheet;
use crate::fault::FlowFault;
use crate::variable::state::HeldKind;
use crate::variable::{FlowState, VariableId};

/// A compiled `XSL` policy.
#[derive(Debug, Clone)]
pub struct XslPolicy {
    sheet: XsltSheet,
    source: VariableId,
    output: VariableId,
    parameters: Vec<XslParameter>,
    ignores_unresolved: bool,
}

/// The value for an `xsl:param`. The variable takes precedence over the literal.
#[derive(Debug, Clone)]
struct XslParameter {
    name: String,
    variable: Option<VariableId>,
    value: Option<String>,
}

impl XslPolicy {
    /// Parses the policy and its stylesheet. Reports a problem and returns `None` if it is invalid.
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Option<Self> {
        let sheet = load_stylesheet(element, compiler)?;
        compiler.names.is_costly = true;
        let source = compiler.message(element.child_text("Source").unwrap_or("message"));
        let output = element
            .child_text("OutputVariable")
            .map_or(source, |name| compiler.output_message(name));

        let parameter_list = element.child("Parameters");
        let mut parameters = Vec::new();
        for parameter in parameter_list
            .into_iter()
            .flat_map(|list| list.children_named("Parameter"))
        {
            let Some(name) = parameter.attribute("name").filter(|name| !name.is_empty()) else {
                compiler
                    .problems
                    .error(format!("line {}: <Parameter> needs a name", parameter.line));
                return None;
            };
            let variable = parameter.attribute("ref").filter(|name| !name.is_empty());
            parameters.push(XslParameter {
                name: name.to_owned(),
                variable: variable.map(|name| compiler.variable(name)),
                value: parameter.attribute("value").map(str::to_owned),
            });
        }

        let ignores_unresolved = parameter_list
            .is_some_and(|list| list.attribute_flag("ignoreUnresolvedVariables", false));
        Some(Self {
            sheet,
            source,
            output,
            parameters,
            ignores_unresolved,
        })
    }

    pub fn run(&self, step: &str, state: &mut FlowState) -> Result<(), FlowFault> {
        if state
            .message(self.source)
            .is_some_and(|message| message.has_other_type("xml"))
        {
            // A message of a different type stays as it is.
            return Ok(());
        }

        let fault = |code: &str, reason: String| {
            FlowFault::for_step("xsl", code, format!("{step}: {reason}"))
        };
        let Some(text) = state.text(self.source) else {
            let reason = format!(
                "source {} is not available",
                state.names().name(self.source)
            );
            return Err(fault("XSLSourceMessageNotAvailable", reason));
        };

        let mut values = Vec::new();
        for XslParameter {
            name,
            variable,
            value,
        } in &self.parameters
        {
            match variable
                .and_then(|variable| state.text(variable))
                .or_else(|| value.clone())
            {
                Some(value) => values.push((name.clone(), value)),
                None if self.ignores_unresolved || variable.is_none() => {}
                None => {
                    return Err(fault(
                        "XSLVariableResolutionFailed",
                        format!("the parameter {name} has no value"),
                    ));
                }
            }
        }

        let result = self.sheet.transform(&text, values, &state.budget);
        let result = result.map_err(|reason| fault("XSLEvaluationFailed", reason.to_string()))?;
        match state.held_kind(self.output) {
            HeldKind::Message => {
                if let Some(message) = state.message_mut(self.output) {
                    message.set_content(result);
                }
            }
            HeldKind::Scalar | HeldKind::Nothing => state.set(self.output, result),
        }
        Ok(())
    }
}

/// Loads the stylesheet at `xsl://name`. Reports a problem and returns `None` if it is missing or
/// cannot run.
fn load_stylesheet(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Option<XsltSheet> {
    let Some(url) = element.child_text("ResourceURL") else {
        compiler
            .problems
            .error_with_code("XSLEmptyResourceUrl", "the policy needs a ResourceURL");
        return None;
    };
    let Some(name) = url.strip_prefix("xsl://") else {
        compiler.problems.error_with_code(
            "XSLInvalidResourceType",
            format!("{url} must have the form xsl://FILE"),
        );
        return None;
    };

    let path = format!("resources/xsl/{name}");
    let sheet = match compiler.files.files.get(&path).cloned() {
        Some(bytes) => XsltSheet::parse(&compiler.resource_text(&path, &bytes)?)
            .map_err(|reason| reason.to_string()),
        None => Err("the bundle has no such file".to_owned()),
    };
    sheet
        .map_err(|reason| compiler.problems.error(format!("{path}: {reason}")))
        .ok()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use uppsala::XSLT_NAMESPACE;

    use super::*;
    use crate::bundle::ProblemList;
    use crate::flow::{ProxySource, compile};
    use crate::testing::{TestBundle, TestIngress};

    fn sheet(body: &str) -> String {
        format!(
            "<xsl:stylesheet version='1.0' xmlns:xsl='{XSLT_NAMESPACE}'><xsl:output method='text'/>\
             <xsl:param name='n'/><xsl:template match='/'>{body}</xsl:template></xsl:stylesheet>"
        )
    }

    #[test]
    fn a_sheet_transforms_a_message_with_its_parameters() {
        let policy = "<XSL \
                      name='X'><ResourceURL>xsl://a.xsl</ResourceURL><OutputVariable>out</OutputVariable><Parameters><Parameter \
                      name='n' ref='request.queryparam.n'/></Parameters></XSL>";
        let (bundle, mut problems) = (
            TestBundle::new(&[policy]).dump(&["out"]),
            ProblemList::default(),
        );
        let mut files = bundle.files();
        files.files.insert(
            "resources/xsl/a.xsl".to_owned(),
            sheet("<xsl:value-of select='count(a/b) + $n'/>").into(),
        );
        let (files, environment, shared_flows) =
            (Arc::new(files), &bundle.environment, &bundle.shared_flows);
        let source = ProxySource {
            name: "P",
            revision: 1,
            files: &files,
            shared_flows,
            environment,
            environment_name: "test",
        };
        let proxy = Arc::new(compile(source, &mut problems).unwrap());
        let ask = |target: &str, body: &str| {
            TestIngress::default().send(
                &proxy,
                "POST",
                target,
                &[("content-type", "text/xml")],
                Some(body),
            )
        };
        assert_eq!(ask("/p?n=5", "<a><b/><b/></a>").headers["d-0"], "7");
        let large = format!("<a>{}</a>", "x".repeat(1 << 20));
        for (target, body, code) in [
            ("/p", "<a/>", "steps.xsl.XSLVariableResolutionFailed"),
            (
                "/p?n=5",
                "<!DOCTYPE a [<!ENTITY b 'c'>]><a>&b;</a>",
                "steps.xsl.XSLEvaluationFailed",
            ),
            ("/p?n=5", large.as_str(), "ingress.OverBudget"),
        ] {
            assert!(ask(target, body).text().unwrap().contains(code), "{code}");
        }
    }

    #[test]
    fn a_sheet_that_cannot_run_is_refused_by_name() {
        for (body, part) in [
            (
                "<xsl:for-each select='a'><xsl:sort/></xsl:for-each>",
                "xsl:sort",
            ),
            ("<xsl:apply-templates mode='m'/>", "mode"),
            ("<xsl:value-of select='generate-id(.)'/>", "generate-id"),
        ] {
            assert!(
                XsltSheet::parse(&sheet(body)).is_err_and(|why| why.to_string().contains(part)),
                "{part}"
            );
        }
    }
}
