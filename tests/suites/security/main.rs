//! Who may do what: the outside, an app, an operator. Each test attacks real nodes.

mod bundles;
mod callbacks;
mod console;
mod egress;
mod expressions;
mod floods;
mod forwarding;
mod operators;
mod own_files;
mod owners;
mod paths;
mod pipelines;
mod secrets;
mod tls;
mod work;
