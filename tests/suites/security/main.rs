//! Who may do what: the outside, an app, an operator. Each test attacks real nodes.

mod audit;
mod bundles;
mod callbacks;
mod console;
mod egress;
mod enrolled_actors;
mod enrolled_operators;
mod enrolment;
mod expressions;
mod floods;
mod forwarding;
mod hostile_peer;
mod operators;
mod overload;
mod own_files;
mod owners;
mod paths;
mod pipelines;
mod secrets;
mod tls;
mod work;
