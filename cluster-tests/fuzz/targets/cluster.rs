//! Targets for gossip, cluster state and object metadata that need only public functions.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster_state::{Backup, ClusterSecret, Command, Share, State, StateCipher};
use crypto::{DataKey, Envelope, EnvelopeContext, KeyEncryptionKey};
use membership::{GossipOutbox, Membership};
use store::ObjectMetadata;
use types::{BucketId, DeploymentId, NodeId, ObjectKey, StartId};

struct DiscardingTransport;

impl GossipOutbox for DiscardingTransport {
    fn send(&self, _to: NodeId, _message: Bytes) {}
}

/// Delivers gossip messages to a running node, and checks that its gossip task survives.
///
/// `|||` separates the messages.
pub(super) fn gossip(input: &[u8]) -> Option<()> {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_time().start_paused(true).build();
    runtime.expect("a runtime starts").block_on(async {
        let nodes = [1, 2, 3].map(NodeId::new);
        let name = "cluster".to_owned();
        let transport = Arc::new(DiscardingTransport);
        let membership =
            Membership::start(nodes[0], StartId::new(1), name, nodes.into(), transport);
        let membership = membership.expect("gossip starts");
        let mut rest = input;
        for _ in 0..4 {
            let end = rest.windows(3).position(|window| window == b"|||");
            let message = &rest[..end.unwrap_or(rest.len())];
            membership.receive(nodes[1], Bytes::copy_from_slice(message));
            tokio::time::sleep(Duration::from_millis(1)).await;
            let Some(end) = end else { break };
            rest = &rest[end + 3..];
        }
        // The node updates its view every 100 ms.
        tokio::time::sleep(Duration::from_millis(101)).await;
        assert!(!membership.has_stopped());
        assert!(
            membership
                .view()
                .iter()
                .any(|member| member.node == nodes[0])
        );
        (membership.rejected_messages() == 0).then_some(())
    })
}

fn check_state_encoding(state: &State) {
    let text = serde_json::to_string(state).expect("a state encodes");
    let decoded: State = serde_json::from_str(&text).expect("an encoded state decodes");
    assert!(decoded == *state, "the state changes in a snapshot: {text}");
}

/// Applies one JSON command per line, and checks that the resulting state survives a snapshot.
pub(super) fn raft_commands(input: &[u8]) -> Option<()> {
    let mut state = State::default();
    let mut all_applied = true;
    for (index, line) in (1..).zip(input.split(|byte| *byte == b'\n')) {
        let command: Command = serde_json::from_slice(line).ok()?;
        all_applied &= state.apply(index, &command).is_ok();
    }
    check_state_encoding(&state);
    all_applied.then_some(())
}

/// Decrypts a backup of the cluster state, given as its title line and the unencrypted state.
pub(super) fn state_backup(input: &[u8]) -> Option<()> {
    assert!(Backup::parse(input).is_err());
    let cipher = StateCipher::new(&ClusterSecret::from_bytes([7; 32]));
    let (title, state) = input.split_at(input.iter().position(|byte| *byte == b'\n')? + 1);
    let mut file = [title, &cipher.encrypt(title, 1, state).ok()?].concat();
    file.extend(blake3::hash(&file).as_bytes());
    let (_, state) = Backup::parse(&file).ok()?.decrypt(&cipher).ok()?;
    check_state_encoding(&state);
    Some(())
}

/// Combines shares of the cluster secret, and checks that damage never yields a different secret.
///
/// The first byte is the threshold. The others are XORed into the encoding of four shares.
pub(super) fn secret_shares(input: &[u8]) -> Option<()> {
    let (threshold, mask) = input.split_first()?;
    Share::decode(mask);
    let secret = ClusterSecret::from_bytes([7; 32]);
    let mut mask = mask.iter();
    let shares = (0..4).filter_map(|index| {
        let mut bytes = secret.share(index, threshold % 4 + 1).encode();
        bytes.iter_mut().zip(&mut mask).for_each(|(a, b)| *a ^= b);
        Share::decode(&bytes)
    });
    let combined = ClusterSecret::combine(&shares.collect::<Vec<_>>())?;
    assert_eq!(combined.bytes(), secret.bytes());
    Some(())
}

/// Parses the metadata of an object version, and checks that it survives encoding.
pub(super) fn version_record(input: &[u8]) -> Option<()> {
    let metadata = ObjectMetadata::decode(input).ok()?;
    for extent in &metadata.extents {
        assert!(extent.plain_size() <= extent.size);
    }
    assert_eq!(ObjectMetadata::decode(&metadata.encode()), Ok(metadata));
    Some(())
}

/// Parses an encryption envelope, and checks that only an authentic one decrypts.
pub(super) fn envelope(input: &[u8]) -> Option<()> {
    let data_key = DataKey::new(&[3; 32]);
    assert!(data_key.decrypt(input).is_err());
    let envelope = Envelope::from_bytes(input).ok()?;
    assert_eq!(envelope.to_bytes(), input);

    let deployment = DeploymentId::from_bytes([1; 16]);
    let key = ObjectKey::parse("key").ok()?;
    let context = EnvelopeContext::new(deployment, BucketId::from_u64(1), &key, []);
    let outer = KeyEncryptionKey::new([2; 32]);
    assert!(envelope.unwrap_key(&outer, &context).is_err());
    let encrypted = Envelope::wrap_key(
        envelope.kind().clone(),
        &outer,
        &context,
        &data_key,
        [4; 32],
    );
    let decoded = Envelope::from_bytes(&encrypted.to_bytes());
    assert!(decoded.is_ok_and(|decoded| decoded.unwrap_key(&outer, &context).is_ok()));
    Some(())
}

/// The key has signed only the manifest of the seed.
pub(super) fn release_bundle(input: &[u8]) -> Option<()> {
    let keys =
        release::TrustedKeys::parse("RWRKjqwELTNx1ttLh/7nTkcusb5MHbZJuPK3avTXwodK+2aDI49C2QH6")?;
    let bundle = release::Bundle::parse(input).ok()?;
    let manifest = keys.verify(bundle.manifest, bundle.signature).ok()?;
    assert_eq!(manifest.build.version, "1.2.3");
    Some(())
}
