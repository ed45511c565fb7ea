//! Generates the messages and services of `proto/`, without needing `protoc`.

use std::error::Error;
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::{env, fs};

const FILES: [&str; 9] = [
    "bootstrap.proto",
    "drive.proto",
    "forward.proto",
    "gossip.proto",
    "node_admin.proto",
    "operator.proto",
    "raft.proto",
    "shard.proto",
    "types.proto",
];
/// The services that get a tonic client and server.
const TONIC_SERVICES: [&str; 2] = ["Drive", "Gossip"];
/// The services that get request and response enums; see `service.rs`.
const UNARY_SERVICES: [&str; 2] = ["Raft", "NodeAdmin"];

fn main() -> Result<(), Box<dyn Error>> {
    // Relative to the crate directory, because the tree may have moved since this script was
    // compiled.
    let protos = Path::new("../../../proto");
    println!("cargo::rerun-if-changed={}", protos.display());
    let out_dir = PathBuf::from(env::var("OUT_DIR")?);
    let rust_path = |name: &str| name.replace(".sarsen.node", "crate").replace('.', "::");
    let mut files = protox::compile(FILES, [protos])?;
    for file in &mut files.file {
        for service in file
            .service
            .iter()
            .filter(|service| UNARY_SERVICES.contains(&service.name()))
        {
            let name = format!("{}.{}", file.package(), service.name());
            let mut code = format!("crate::service::unary_service! {{ \"/{name}/\"\n");
            for method in &service.method {
                let [input, output] = [method.input_type(), method.output_type()].map(rust_path);
                writeln!(code, "{}({input}) -> {output};", method.name())?;
            }
            fs::write(out_dir.join(name + ".rs"), code + "}")?;
        }
        file.service
            .retain(|service| TONIC_SERVICES.contains(&service.name()));
    }
    tonic_prost_build::configure()
        .bytes(".")
        .btree_map(".")
        // Box the largest variants, or every request would have their size in each future that
        // holds it.
        .boxed(".sarsen.node.MuxRequest.op.commit")
        .boxed(".sarsen.node.MuxRequest.op.forward")
        .boxed(".sarsen.node.MuxResponse.outcome.forward")
        // These messages hold the cluster secret.
        .skip_debug([".sarsen.node.bootstrap"])
        .build_transport(false)
        .compile_fds(files)?;
    Ok(())
}
