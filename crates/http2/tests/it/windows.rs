//! Windows grow with the bandwidth-delay product. The clock is simulated, so this counts round trips.

use crate::common;

use std::sync::Arc;
use std::time::Duration;

use http2::client::{Options, connect};
use http2::{Config, Metadata};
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
        Options {
            max_send_message_bytes: LEN,
            ..Options::default()
        },
    );
    tokio::spawn(connection);
    let started = Instant::now();
    let echo = client.unary("/test.Toy/Echo", &Metadata::new(), None, vec![7; LEN].into()).await;
    assert_eq!(echo.unwrap().len(), LEN);
    let round_trips = started.elapsed().div_duration_f64(ROUND_TRIP);
    assert!(round_trips < 20.0, "{round_trips}; fixed windows take over 100");
}
