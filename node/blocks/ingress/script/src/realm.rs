//! A *realm*: the QuickJS runtime that runs the scripts of one request, within limits on memory and
//! stack. A *step* is one run of a `Javascript` policy, and the *model* is the Apigee objects that
//! it sees, such as `context`.
//!
//! Invariant: a realm serves one request. Scripts may change anything in it, even the built-in
//! objects, so it is never used again. Each step has global variables of its own. Steps share only
//! the objects that they store in variables or in `context.session`.

use std::rc::Rc;

use rquickjs::context::EvalOptions;
use rquickjs::{Coerced, Context, Ctx, Function, Object, Persistent, Runtime, Value};

use crate::bridge::{self, HostSlot, MAX_MEMORY, ModelHost};
use crate::error::{InvalidScript, ScriptFailure};
use crate::host::ScriptHost;
use crate::program::ScriptProgram;

/// The stack limit of a script. Its thread must have more.
const MAX_STACK_BYTES: usize = 1 << 20;
/// The stack limit of the syntax check, which runs on any thread.
const MAX_CHECK_STACK_BYTES: usize = 512 << 10;
/// The maximum length of an exception's text in a fault.
const MAX_EXCEPTION_CHARS: usize = 2_000;
/// The errors that the engine itself throws.
const ENGINE_ERRORS: [&str; 6] = [
    "TypeError",
    "ReferenceError",
    "SyntaxError",
    "RangeError",
    "URIError",
    "InternalError",
];

/// A realm, on this thread or in another process.
pub trait ScriptEngine {
    /// Runs the files of a step, and then the callbacks of its calls.
    ///
    /// # Errors
    ///
    /// The script throws, exceeds a limit, or is ended.
    fn run(
        &mut self,
        program: &ScriptProgram,
        host: Rc<dyn ScriptHost>,
    ) -> Result<(), ScriptFailure>;

    /// Whether a step has stored an object for later steps. Otherwise these can run in another
    /// realm.
    fn keeps_objects(&self) -> bool;
}

/// Runs the scripts of one request. It stays on the thread that has made it, which needs 2 MiB of
/// stack.
///
/// Its host can interrupt only simple loops. So a node runs it in a process that it can kill,
/// through a [`RemoteRealm`](crate::RemoteRealm).
pub struct ScriptRealm {
    // The order of the fields matters: values must be dropped before their contexts, and contexts
    // before the runtime.
    /// What `model/context.js` has returned for the next step.
    next_model: Option<Persistent<Object<'static>>>,
    /// The object that all steps share.
    shared: Option<Persistent<Object<'static>>>,
    /// One context for each step. A stored function may still use the context of an earlier step.
    contexts: Vec<Context>,
    runtime: Runtime,
    host: HostSlot,
    keeps_objects: bool,
}

impl ScriptRealm {
    /// Makes a realm that is ready for its first step. This takes longer than most scripts, so do
    /// it in advance.
    ///
    /// # Errors
    ///
    /// There is no memory.
    pub fn new() -> Result<Self, ScriptFailure> {
        let runtime = Runtime::new().map_err(|_| out_of_memory())?;
        runtime.set_memory_limit(MAX_MEMORY);
        runtime.set_max_stack_size(MAX_STACK_BYTES);

        let host = HostSlot::default();
        let interrupt_host = host.clone();
        runtime.set_interrupt_handler(Some(Box::new(move || {
            interrupt_host
                .get()
                .is_some_and(|host| host.should_interrupt())
        })));

        let mut realm = Self {
            next_model: None,
            shared: None,
            contexts: Vec::new(),
            runtime,
            host,
            keeps_objects: false,
        };
        realm.next_model = Some(realm.prepare()?);
        Ok(realm)
    }

    /// Runs one step in a fresh context, and sends the model's calls to `host`.
    pub(crate) fn run_with_host(
        &mut self,
        program: &ScriptProgram,
        host: Rc<dyn ModelHost>,
    ) -> Result<(), ScriptFailure> {
        let model = match self.next_model.take() {
            Some(model) => model,
            None => self.prepare()?,
        };
        let context = self.contexts.last().cloned().ok_or_else(out_of_memory)?;

        self.host.set(Some(host.clone()));
        let (result, keeps_objects) = context.with(|ctx| {
            let result = run_step(&ctx, model, program).map_err(|_| take_failure(&ctx));
            let shared = self
                .shared
                .clone()
                .and_then(|shared| shared.restore(&ctx).ok());
            let keeps_objects =
                shared.is_some_and(|shared| shared.get::<_, bool>("isUsed").unwrap_or(false));
            (result, keeps_objects)
        });
        self.keeps_objects = keeps_objects;
        self.host.set(None);

        if host.should_interrupt() {
            Err(ScriptFailure::Interrupted)
        } else {
            result
        }
    }

    /// Creates the context and the global variables for a step.
    fn prepare(&mut self) -> Result<Persistent<Object<'static>>, ScriptFailure> {
        let context = Context::full(&self.runtime).map_err(|_| out_of_memory())?;
        self.contexts.push(context.clone());

        let host = self.host.clone();
        let shared = self.shared.clone();
        let (model, shared) =
            context.with(|ctx| install(&ctx, host, shared).map_err(|_| take_failure(&ctx)))?;
        self.shared = Some(shared);
        Ok(model)
    }
}

impl ScriptEngine for ScriptRealm {
    fn run(
        &mut self,
        program: &ScriptProgram,
        host: Rc<dyn ScriptHost>,
    ) -> Result<(), ScriptFailure> {
        self.run_with_host(program, Rc::new(host))
    }

    fn keeps_objects(&self) -> bool {
        self.keeps_objects
    }
}

/// Installs the object model in a context. Returns the model and the object that the steps share.
fn install<'js>(
    ctx: &Ctx<'js>,
    host: HostSlot,
    shared: Option<Persistent<Object<'static>>>,
) -> rquickjs::Result<(Persistent<Object<'static>>, Persistent<Object<'static>>)> {
    let shared: Object<'js> = match shared {
        Some(shared) => shared.restore(ctx)?,
        None => Object::new(ctx.clone())?,
    };

    let create_model: Function<'js> = ctx.eval(include_str!("model/context.js"))?;
    let model: Object<'js> =
        create_model.call((bridge::host_function(ctx, host)?, shared.clone()))?;
    Ok((Persistent::save(ctx, model), Persistent::save(ctx, shared)))
}

fn run_step<'js>(
    ctx: &Ctx<'js>,
    model: Persistent<Object<'static>>,
    program: &ScriptProgram,
) -> rquickjs::Result<()> {
    let model: Object<'js> = model.restore(ctx)?;
    let properties: Object<'js> = model.get("properties")?;
    for (name, value) in &program.properties {
        properties.set(name.as_str(), value.as_str())?;
    }
    // The model emulates the legacy `RegExp.$1` only for scripts that mention it.
    if program
        .files
        .iter()
        .any(|file| file.text.contains("RegExp.$"))
    {
        model
            .get::<_, Function<'js>>("rememberMatches")?
            .call::<_, Value<'js>>(())?;
    }

    for file in &program.files {
        evaluate(ctx, &file.name, &file.text)?;
    }

    model
        .get::<_, Function<'js>>("runCallbacks")?
        .call::<_, Value<'js>>(())?;
    // The result is ignored: a promise job fails only at a limit, and other errors reject its
    // promise.
    let _ = ctx.drain_jobs();
    model
        .get::<_, Function<'js>>("writeJson")?
        .call::<_, Value<'js>>(())?;
    Ok(())
}

/// Compiles a script without running it.
///
/// The library cannot compile without running, so a `throw` is put before the first statement.
pub(crate) fn check_syntax(name: &str, text: &str) -> Result<(), InvalidScript> {
    let engine_error = |error: rquickjs::Error| InvalidScript::Engine(error.to_string());
    let runtime = Runtime::new().map_err(engine_error)?;
    runtime.set_memory_limit(MAX_MEMORY);
    runtime.set_max_stack_size(MAX_CHECK_STACK_BYTES);
    let context = Context::full(&runtime).map_err(engine_error)?;

    context.with(|ctx| {
        let _ = evaluate(&ctx, name, &format!("throw 0;{text}"));
        let thrown = ctx.catch();
        if thrown.is_number() {
            Ok(())
        } else {
            let (reason, _is_engine_error) = describe(&thrown);
            Err(InvalidScript::Syntax {
                name: name.to_owned(),
                reason,
            })
        }
    })
}

fn evaluate<'js>(ctx: &Ctx<'js>, name: &str, text: &str) -> rquickjs::Result<()> {
    let mut options = EvalOptions::default();
    options.strict = false;
    options.filename = Some(name.replace('\0', ""));
    ctx.eval_with_options::<Value<'js>, _>(text, options)
        .map(drop)
}

fn out_of_memory() -> ScriptFailure {
    ScriptFailure::Engine("InternalError: out of memory".to_owned())
}

/// Takes the exception that has ended a script.
fn take_failure(ctx: &Ctx<'_>) -> ScriptFailure {
    let thrown = ctx.catch();
    let (text, is_engine_error) = describe(&thrown);

    // The engine throws `null` if it has no memory for an error.
    if thrown.is_null() || (text.is_empty() && !thrown.is_string()) {
        out_of_memory()
    } else if is_engine_error {
        ScriptFailure::Engine(text)
    } else {
        ScriptFailure::Thrown(text)
    }
}

/// Returns the text of a thrown value with its location, and whether the engine threw it. The text
/// is empty if the value has none.
fn describe(thrown: &Value<'_>) -> (String, bool) {
    let Ok(Coerced(text)) = thrown.get::<Coerced<String>>() else {
        return (String::new(), false);
    };
    let text: String = text.chars().take(MAX_EXCEPTION_CHARS).collect();
    let error = match thrown.as_object() {
        Some(error) if thrown.is_error() => error,
        Some(_) | None => return (text, false),
    };

    let property = |name: &str| error.get::<_, String>(name).unwrap_or_default();
    let is_engine_error = ENGINE_ERRORS.contains(&property("name").as_str());
    let text = match (source_location(&property("stack")), is_engine_error) {
        (Some((file, line)), true) => format!("{text}. ({file}:{line})"),
        (Some((file, line)), false) => format!("{text} ({}#{line})", file.replace('.', "_")),
        (None, _) => text,
    };
    (text, is_engine_error)
}

/// Returns the first file and line of the bundle in a stack trace. Frames read
/// `at name (file:line:column)`, where the name is optional.
fn source_location(stack: &str) -> Option<(String, u32)> {
    stack.lines().find_map(|frame| {
        let frame = frame.trim().strip_prefix("at ")?;
        let location = frame
            .split_once(" (")
            .map_or(frame, |(_, location)| location);
        let mut parts = location.trim_end_matches(')').split(':');

        // Skip the frames of the model, whose files get these names from the library.
        let file = parts
            .next()
            .filter(|file| *file != "eval_script" && *file != "<input>")?;
        Some((
            file.chars().take(MAX_EXCEPTION_CHARS).collect::<String>(),
            parts.next()?.parse::<u32>().ok()?,
        ))
    })
}

#[cfg(test)]
mod tests;
