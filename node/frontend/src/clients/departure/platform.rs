//! Asks the kernel for the state of a connection: by a call that only Linux has, or by its portable twin.
//!
//! The twin serves macOS, and Linux with `--cfg caskade_portable`. Both have the same items.

#[cfg(all(target_os = "linux", not(caskade_portable)))]
mod linux;
#[cfg(any(not(target_os = "linux"), caskade_portable))]
mod portable;

#[cfg(all(target_os = "linux", not(caskade_portable)))]
pub(super) use self::linux::*;
#[cfg(any(not(target_os = "linux"), caskade_portable))]
pub(super) use self::portable::*;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::AsyncWriteExt as _;
    use tokio::net::{TcpListener, TcpStream};

    use super::super::Side;
    use super::side;

    async fn side_after(former: Side, socket: &TcpStream) -> Side {
        for _ in 0..60_000 {
            if side(socket) != former {
                break;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        side(socket)
    }

    #[tokio::test]
    async fn close_and_reset_show_behind_unread_input() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut socket = listener.accept().await.unwrap().0;
        client.write_u8(1).await.unwrap();
        socket.peek(&mut [0]).await.unwrap();
        assert_eq!(side(&socket), Side::Open);
        drop(client);
        assert_eq!(side_after(Side::Open, &socket).await, Side::Closed);
        socket.write_u8(2).await.unwrap();
        assert_eq!(side_after(Side::Closed, &socket).await, Side::Reset);
    }
}
