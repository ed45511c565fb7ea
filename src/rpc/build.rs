//! Makes the messages and the service of `proto/node.proto`, without a `protoc`.

use std::error::Error;
use std::path::Path;

fn main() -> Result<(), Box<dyn Error>> {
    // From the room's directory, in which cargo runs this: a tree may have moved since this was compiled.
    let protos = Path::new("../../proto");
    println!("cargo::rerun-if-changed={}", protos.display());
    let mut files = protox::compile(["node.proto"], [protos])?;
    // `bulk.rs` has the other service.
    for file in &mut files.file {
        file.service.retain(|service| service.name() == "Node");
    }
    tonic_prost_build::configure()
        .bytes(".")
        // Else every question is as large as the largest, and is copied as such through all futures that carry it.
        .boxed(".sarsen.node.MuxRequest.op.commit")
        .build_transport(false)
        .compile_fds(files)?;
    Ok(())
}
