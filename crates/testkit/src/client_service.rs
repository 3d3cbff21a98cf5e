//! The client Service of a rig. It probes the launchers as kubelets do, and passes each new connection on to the next member that
//! is ready, as kube-proxy does. Open connections stay where they are.

use std::time::Duration;

use futures::future::join_all;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional},
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
    time::{sleep, timeout},
};

use crate::rig::Rig;

const PROBE_PERIOD: Duration = Duration::from_millis(500);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const FAILURE_THRESHOLD: u8 = 3;

/// It ends when it is dropped.
pub struct ClientService {
    pub url: String,
    /// For each member, how many more probes may fail.
    readiness: watch::Sender<Vec<u8>>,
    _tasks: JoinSet<()>,
}

impl ClientService {
    /// Returns when it leads to all members.
    pub async fn start(rig: &Rig) -> anyhow::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let scheme = if rig.members[0].client_tls {
            "https"
        } else {
            "http"
        };
        let url = format!("{scheme}://{}", listener.local_addr()?);
        let (readiness, mut tasks) = (watch::Sender::new(vec![0; rig.members.len()]), JoinSet::new());
        let probes = rig.members.iter().enumerate();
        let probes =
            probes.map(|(index, member)| keep_probing(member.probe_ports()[0], index, readiness.clone()));
        let probes = join_all(probes);
        tasks.spawn(async move { drop(probes.await) });
        let members = rig
            .members
            .iter()
            .map(|member| member.client_url().replace(&format!("{scheme}://"), ""));
        tasks.spawn(forward(listener, members.collect(), readiness.subscribe()));
        let service = Self {
            url,
            readiness,
            _tasks: tasks,
        };
        service.wait_for_all(rig).await?;
        Ok(service)
    }

    pub fn leads_to(&self, member: usize) -> bool {
        self.readiness.borrow()[member] > 0
    }

    /// Kubernetes drops a pod that terminates at once.
    pub fn drop_endpoint(&self, member: usize) {
        self.readiness.send_modify(|all| all[member] = 0);
    }

    pub async fn wait_for_all(&self, rig: &Rig) -> anyhow::Result<()> {
        rig.wait_until("the Service leads to all members", async || {
            let readiness = self.readiness.borrow().clone();
            anyhow::ensure!(
                readiness.iter().all(|left| *left == FAILURE_THRESHOLD),
                "{readiness:?}"
            );
            Ok(())
        })
        .await
    }
}

async fn keep_probing(port: u16, index: usize, readiness: watch::Sender<Vec<u8>>) {
    let probe = async || {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).await?;
        let request =
            "GET /readyz HTTP/1.1\r\nHost: pod\r\nUser-Agent: kube-probe/1.34\r\nConnection: close\r\n\r\n";
        stream.write_all(request.as_bytes()).await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        std::io::Result::Ok(response.starts_with("HTTP/1.1 200"))
    };
    loop {
        let is_ready = matches!(timeout(PROBE_TIMEOUT, probe()).await, Ok(Ok(true)));
        readiness.send_modify(|all| {
            all[index] = if is_ready {
                FAILURE_THRESHOLD
            } else {
                all[index].saturating_sub(1)
            };
        });
        sleep(PROBE_PERIOD).await;
    }
}

async fn forward(listener: TcpListener, members: Vec<String>, readiness: watch::Receiver<Vec<u8>>) {
    let mut turns = (0..members.len()).cycle();
    while let Ok((mut client, _)) = listener.accept().await {
        let next = turns
            .by_ref()
            .take(members.len())
            .find(|index| readiness.borrow()[*index] > 0);
        let Some(address) = next.map(|index| members[index].clone()) else {
            continue;
        };
        tokio::spawn(async move {
            let mut member = TcpStream::connect(address).await?;
            client.set_nodelay(true)?;
            member.set_nodelay(true)?;
            copy_bidirectional(&mut client, &mut member).await
        });
    }
}
