//! The lifetime of an endpoint. The tests of the links cover the rest.

use std::net::UdpSocket;
use std::time::Duration;

use quinn_proto::EndpointConfig;

use super::Endpoint;

#[tokio::test]
async fn the_driver_ends_with_its_endpoint_and_frees_the_address() {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let (endpoint, mut driver) = Endpoint::new(socket, EndpointConfig::default(), None).unwrap();
    let (addr, running) =
        (endpoint.socket().local_addr(), tokio::spawn(async move { driver.run().await }));
    let stranger = UdpSocket::bind("127.0.0.1:0").unwrap();
    for junk in [&[][..], &[0xff; 9], &[0x40; 1_400]] {
        stranger.send_to(junk, addr).unwrap();
    }
    while endpoint.socket().traffic().received_bytes < 1_409 + 3 * 28 {
        tokio::task::yield_now().await;
    }
    drop(endpoint);
    tokio::time::timeout(Duration::from_secs(60), running).await.unwrap().unwrap();
    UdpSocket::bind(addr).unwrap();
}

#[tokio::test]
async fn nobody_waits_for_a_driver_that_is_gone() {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let (endpoint, driver) = Endpoint::new(socket, EndpointConfig::default(), None).unwrap();
    let (incoming, ()) = tokio::join!(endpoint.accept(), async { drop(driver) });
    assert!(incoming.is_none());
}
