//! Windows grow with the bandwidth-delay product. The clock is simulated, so this counts round trips.

use super::common;

use std::sync::Arc;
use std::time::Duration;

use http2::{ClientOptions, Config, Metadata, connect};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf, duplex, split};
use tokio::time::{Instant, sleep_until};

const ROUND_TRIP: Duration = Duration::from_millis(50);

fn delay(mut from: ReadHalf<DuplexStream>, mut to: WriteHalf<DuplexStream>) {
    let (sender, mut in_transit) = tokio::sync::mpsc::unbounded_channel();
    tokio::spawn(async move {
        let mut buffer = vec![0; 1 << 20];
        while let Ok(len @ 1..) = from.read(&mut buffer).await {
            sender.send((Instant::now() + ROUND_TRIP / 2, buffer[..len].to_vec())).unwrap();
        }
    });
    tokio::spawn(async move {
        while let Some((due, bytes)) = in_transit.recv().await {
            sleep_until(due).await;
            to.write_all(&bytes).await.unwrap();
        }
    });
}

#[tokio::test(start_paused = true)]
async fn large_messages_take_few_round_trips_in_both_directions() {
    const LEN: usize = 50 << 20;
    let ((server, far), (client, near)) = (duplex(1 << 20), duplex(1 << 20));
    let (far, near) = (split(far), split(near));
    delay(far.0, near.1);
    delay(near.0, far.1);
    common::serve(
        server,
        Config {
            max_receive_message_bytes: LEN,
            ..Config::default()
        },
        &Arc::default(),
    );
    let (client, connection) = connect(
        client,
        ClientOptions {
            max_send_message_bytes: LEN,
            ..ClientOptions::default()
        },
    );
    tokio::spawn(connection);
    let started = Instant::now();
    let echo = client.unary("/test.Toy/Echo", &Metadata::new(), None, vec![7; LEN].into()).await;
    assert_eq!(echo.unwrap().len(), LEN);
    let round_trips = started.elapsed().div_duration_f64(ROUND_TRIP);
    assert!(round_trips < 20.0, "{round_trips}; fixed windows take over 100");
}

/// A larger window takes new SETTINGS, and calls arrive before the client has acknowledged those.
#[tokio::test(start_paused = true)]
async fn only_a_call_before_the_first_settings_counts_as_a_skipped_handshake() {
    for waits_for_handshake in [true, false] {
        let ((server, far), (client, near)) = (duplex(1 << 20), duplex(1 << 20));
        let (far, near) = (split(far), split(near));
        delay(far.0, near.1);
        delay(near.0, far.1);
        let service = Arc::default();
        common::serve(server, Config::default(), &service);
        let (client, connection) = connect(client, ClientOptions::default());
        tokio::spawn(connection);
        if waits_for_handshake {
            tokio::time::sleep(2 * ROUND_TRIP).await;
        }
        let mut calls = tokio::task::JoinSet::new();
        for _ in 0..100 {
            let client = client.clone();
            calls.spawn(async move {
                client
                    .unary("/test.Toy/Echo", &Metadata::new(), None, vec![7; 100 << 10].into())
                    .await
                    .is_ok()
            });
            tokio::time::sleep(ROUND_TRIP / 25).await;
        }
        assert!(calls.join_all().await.into_iter().all(|is_ok| is_ok));
        let skipped = service.after_skipped_handshake.load(std::sync::atomic::Ordering::Relaxed);
        assert_eq!(skipped, if waits_for_handshake { 0 } else { 100 });
    }
}
