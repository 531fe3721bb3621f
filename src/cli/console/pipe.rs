//! `--pipe`: sends the standard input as it is, and counts the replies.
//!
//! The input is not parsed. A final ECHO of a random text shows when the last reply has arrived.

use std::io::{self, Read};
use std::sync::mpsc::{self, Receiver, TryRecvError};
use std::thread;
use std::time::Duration;

use anyhow::Context;

use crate::console::render::{contents, error_text};
use crate::console::session::SessionOptions;
use crate::output::{complain, print};
use larder_base::clock::system_boot_time;
use larder_base::rng::Rng;

const CHUNK_BYTES: usize = 64 * 1024;
/// Chunks that are read ahead of the socket.
const CHUNKS_MAX: usize = 16;
/// Pause when neither the input nor the socket is ready.
const IDLE_PAUSE: Duration = Duration::from_micros(500);

/// Returns the number of errors. After the end of the input, a silence of `timeout` counts as one,
/// unless that is zero.
pub(super) fn run(options: &SessionOptions, timeout: Duration) -> anyhow::Result<u64> {
    let mut connection = options.connect_for_mode()?.into_duplex()?;
    let mark = format!("{:020}", Rng::from_entropy().next_u64());
    // The line feed ends an inline command that has none.
    let chunks = read_input(format!(
        "\r\n*2\r\n$4\r\nECHO\r\n${}\r\n{mark}\r\n",
        mark.len()
    ))?;

    let mut chunk = Vec::new();
    let mut sent = 0;
    let mut is_all_sent = false;
    let mut replies = 0u64;
    let mut errors = 0u64;
    let mut active_at = system_boot_time();
    let mut has_last_reply = false;
    while !(has_last_reply && is_all_sent) {
        if sent == chunk.len() && !is_all_sent {
            match chunks.try_recv() {
                Ok(next) => {
                    chunk = next.context("cannot read the standard input")?;
                    sent = 0;
                }
                Err(TryRecvError::Empty) => {}
                Err(TryRecvError::Disconnected) => {
                    is_all_sent = true;
                    print(b"All data transferred. Waiting for the last reply...\n")?;
                }
            }
        }

        let written = connection.send_some(&chunk[sent..]);
        let replies_before = replies;
        // A failed write is reported after the replies, because the last one may say why the server
        // has closed.
        while !has_last_reply && let Some(reply) = connection.arrived_reply()? {
            has_last_reply = contents(reply) == mark.as_bytes();
            replies += u64::from(!has_last_reply);
            if let Some(text) = error_text(reply) {
                errors += 1;
                complain(&text);
            }
        }
        let written = written?;
        sent += written;

        if written > 0 || replies > replies_before {
            active_at = system_boot_time();
        } else if is_all_sent && !timeout.is_zero() && system_boot_time().since(active_at) > timeout
        {
            complain(&format!(
                "No replies for {} seconds: exiting.",
                timeout.as_secs()
            ));
            errors += 1;
            break;
        } else {
            thread::sleep(IDLE_PAUSE);
        }
    }

    if has_last_reply {
        print(b"Last reply received from server.\n")?;
    }
    print(format!("errors: {errors}, replies: {replies}\n"))?;
    Ok(errors)
}

/// Reads the standard input, and then `end`. It has its own thread, so that replies are read while
/// the input stalls.
fn read_input(end: String) -> io::Result<Receiver<io::Result<Vec<u8>>>> {
    let (sender, receiver) = mpsc::sync_channel(CHUNKS_MAX);
    thread::Builder::new()
        .name("larder-input".to_owned())
        .spawn(move || {
            let mut input = io::stdin().chain(end.as_bytes());
            let mut buffer = vec![0; CHUNK_BYTES];
            loop {
                let chunk = input
                    .read(&mut buffer)
                    .map(|length| buffer[..length].to_vec());
                if chunk.as_ref().is_ok_and(Vec::is_empty) || sender.send(chunk).is_err() {
                    return;
                }
            }
        })?;
    Ok(receiver)
}
