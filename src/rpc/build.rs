//! Generates the messages and the service of `proto/node.proto`, without needing `protoc`.

use std::error::Error;
use std::path::Path;

fn main() -> Result<(), Box<dyn Error>> {
    // Relative to the crate directory, because the tree may have moved since this script was
    // compiled.
    let protos = Path::new("../../proto");
    println!("cargo::rerun-if-changed={}", protos.display());
    let mut files = protox::compile(["node.proto"], [protos])?;
    // `bulk.rs` implements the `Shards` service by hand.
    for file in &mut files.file {
        file.service.retain(|service| service.name() == "Node");
    }
    tonic_prost_build::configure()
        .bytes(".")
        // Box the largest variant, or every request would have its size in each future that holds
        // it.
        .boxed(".sarsen.node.MuxRequest.op.commit")
        .build_transport(false)
        .compile_fds(files)?;
    Ok(())
}
