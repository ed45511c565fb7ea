//! Shows how much of a node with 32 workers one busy account gets, and what that costs another.
//!
//! It needs no large machine, because sleeping stands in for the work of a core.
#![expect(clippy::print_stdout, reason = "a program that prints a table")]

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use admin_types::tenants::RateLimits;
use admission::{Account, AdmissionControl, CallerClass, Connection};
use tokio::runtime::Builder;
use tokio::task::JoinSet;

const WORKERS: usize = 32;
const DURATION: Duration = Duration::from_secs(2);

/// What a request does while it has a slot.
#[derive(Debug, Clone, Copy)]
enum Work {
    /// Occupies a worker.
    Compute(Duration),
    /// Waits for drives.
    Wait(Duration),
}

/// Sends requests one after another until `deadline`, and returns their number.
async fn run_client(
    control: Arc<AdmissionControl>,
    user: &str,
    work: Work,
    deadline: Instant,
) -> u32 {
    let connection = Connection::open(&control, [127, 0, 0, 1].into());
    let account = Account {
        class: CallerClass::User,
        user: user.into(),
    };
    let limits = RateLimits::default();
    let requests = async {
        let mut count = 0;
        while Instant::now() < deadline {
            connection.begin_request();
            let identified = connection.identify(account.clone(), &limits).await;
            identified.expect("rejected");
            connection.acquire_request_slot().await.expect("no slot");
            match work {
                Work::Compute(time) => std::thread::sleep(time),
                Work::Wait(time) => tokio::time::sleep(time).await,
            }
            connection.end_request();
            connection.release_written();
            count += u32::from(Instant::now() < deadline);
            tokio::task::yield_now().await;
        }
        count
    };
    connection.run(pin!(requests)).await.expect("revoked")
}

/// Returns the requests per second of two accounts with these numbers of clients.
async fn measure(slots: usize, clients: [usize; 2], work: Work) -> [f64; 2] {
    let control = Arc::new(AdmissionControl::default());
    control.set_request_limit(slots, Duration::from_secs(60));
    control.set_connection_limit(16_384);
    let deadline = Instant::now() + DURATION;
    let start = |user, clients| -> JoinSet<u32> {
        let client = |_| run_client(Arc::clone(&control), user, work, deadline);
        (0..clients).map(client).collect()
    };
    let (first, second) = (start("first", clients[0]), start("second", clients[1]));
    [first.join_all().await, second.join_all().await]
        .map(|counts| f64::from(counts.iter().sum::<u32>()) / DURATION.as_secs_f64())
}

async fn print_tables() {
    let time = Duration::from_millis(5);
    println!("| Clients of two accounts | Workers that they keep busy |\n|---|---|");
    for others in [0, 1, 4, 16, 200] {
        let rates = measure(2048, [200, others], Work::Compute(time)).await;
        let [first, second] = rates.map(|rate| rate * time.as_secs_f64());
        println!("| 200, {others} | {first:.1}, {second:.1} |");
    }
    let time = Duration::from_millis(200);
    println!("\n| Request slots | Requests in progress, of 1,500 clients |\n|--:|--:|");
    for slots in [512, 2048] {
        let [rate, _] = measure(slots, [1500, 0], Work::Wait(time)).await;
        println!("| {slots} | {:.0} |", rate * time.as_secs_f64());
    }
}

fn main() {
    let mut runtime = Builder::new_multi_thread();
    let runtime = runtime.worker_threads(WORKERS).enable_all().build();
    runtime.expect("a runtime").block_on(print_tables());
}
