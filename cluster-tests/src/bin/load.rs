//! S3 load generator. See `load --help`.

use anyhow::{Result, bail};
use clap::{Parser, Subcommand};
use cluster_tests::load::body::Bodies;
use cluster_tests::load::connection::{Body, BodyHandling, Request};
use cluster_tests::load::list::{self, ListArgs};
use cluster_tests::load::report::Report;
use cluster_tests::load::run::{self, Op, ServerArgs, Workload};
use tokio::runtime::Builder;

/// A low-overhead S3 load generator.
#[derive(Debug, Parser)]
struct Arguments {
    /// Print JSON.
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Create a bucket unless it already exists.
    Bucket {
        #[command(flatten)]
        server: ServerArgs,
        /// Bucket name.
        #[arg(long, default_value = "bench")]
        bucket: String,
    },
    /// Benchmark one S3 operation.
    Run {
        /// Operation to benchmark.
        #[arg(value_enum)]
        op: Op,
        #[command(flatten)]
        server: ServerArgs,
        #[command(flatten)]
        work: Box<Workload>,
    },
    /// List a whole bucket, or one page repeatedly.
    List {
        #[command(flatten)]
        server: ServerArgs,
        #[command(flatten)]
        listing: ListArgs,
    },
}

fn main() -> Result<()> {
    let Arguments { json, command } = Arguments::parse();
    match command {
        Command::Bucket { server, bucket } => ensure_bucket(&server, &bucket),
        Command::Run { op, server, work } => print_report(json, &run::run(&server, op, &work)?),
        Command::List { server, listing } => {
            let runtime = Builder::new_current_thread().enable_all().build()?;
            print_report(json, &runtime.block_on(list::run(&server, &listing))?)
        }
    }
}

fn ensure_bucket(server: &ServerArgs, bucket: &str) -> Result<()> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let path = format!("/{bucket}");
    let request = Request {
        body: Body::Text(""),
        ..Request::new("PUT", &path)
    };
    let mut connection = server.connection(0, &Bodies::new());
    let response = runtime.block_on(connection.round_trip(&request, BodyHandling::Collect))?;
    match response.status {
        200 | 409 => Ok(()),
        status => bail!(
            "status {status}: {}",
            String::from_utf8_lossy(&response.body)
        ),
    }
}

fn print_report(json: bool, report: &Report) -> Result<()> {
    if json {
        print_line(&serde_json::to_string(report)?);
    } else {
        print_line(&report.to_string());
    }
    Ok(())
}

#[expect(
    clippy::print_stdout,
    reason = "this tool reports its results on stdout"
)]
fn print_line(line: &str) {
    println!("{line}");
}
