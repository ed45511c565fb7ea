//! S3 load generator and baseline benchmarks. See `load --help`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::{Parser, Subcommand};
use cluster_tests::load::baseline_server;
use cluster_tests::load::body::Bodies;
use cluster_tests::load::commit_files::{self, CommitFilesArgs};
use cluster_tests::load::connection::{Body, BodyHandling, Request};
use cluster_tests::load::list::{self, ListArgs};
use cluster_tests::load::md5;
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
        work: Workload,
    },
    /// List a whole bucket, or one page repeatedly.
    List {
        #[command(flatten)]
        server: ServerArgs,
        #[command(flatten)]
        listing: ListArgs,
    },
    /// Run a baseline HTTP server that discards PUT bodies and generates GET bodies.
    Bare {
        /// Listen address.
        #[arg(long, default_value = "127.0.0.1:9009")]
        address: SocketAddr,
        /// Size of each GET response in bytes.
        #[arg(long, default_value_t = 4096)]
        size: u64,
        /// Serve bodies from files in this directory and hash them, as any server that verifies
        /// reads must.
        #[arg(long)]
        directory: Option<PathBuf>,
        /// Number of worker threads.
        #[arg(long, default_value_t = 2)]
        threads: usize,
    },
    /// Measure one MD5 stream, in MiB/s.
    Md5 {
        /// Duration in seconds.
        #[arg(long, default_value_t = 1.0)]
        seconds: f64,
    },
    /// Benchmark durably writing one file per object to several directories.
    CommitFiles {
        #[command(flatten)]
        commits: CommitFilesArgs,
        /// Remove the directories afterwards.
        #[arg(long)]
        clean: bool,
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
        Command::Bare {
            address,
            size,
            directory,
            threads,
        } => {
            let config = baseline_server::BaselineConfig { size, directory };
            let mut builder = Builder::new_multi_thread();
            let runtime = builder.worker_threads(threads).enable_all().build()?;
            Ok(runtime.block_on(baseline_server::serve(address, config))?)
        }
        Command::Md5 { seconds } => {
            print_line(&format!(
                "{:.1}",
                md5::rate(Duration::from_secs_f64(seconds))
            ));
            Ok(())
        }
        Command::CommitFiles { commits, clean } => {
            let report = commit_files::run(&commits)?;
            print_report(json, &report)?;
            let removed: &[PathBuf] = if clean { &commits.directories } else { &[] };
            removed.iter().try_for_each(std::fs::remove_dir_all)?;
            Ok(())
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
