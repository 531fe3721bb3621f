//! A client program that reads and writes while a test changes the cluster.
//!
//! It prints a line after each phase, and the test ends a phase through the program's standard
//! input.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread::{self, JoinHandle};

use support::tool::TOOL_LIMIT;

/// A running client program.
pub struct Load {
    child: Child,
    input: Option<ChildStdin>,
    output: Receiver<String>,
    errors: Option<JoinHandle<String>>,
    name: String,
}

impl Load {
    /// Starts a program. `name` is for messages.
    #[track_caller]
    pub fn start(name: &str, command: &mut Command) -> Load {
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command
            .spawn()
            .unwrap_or_else(|error| panic!("{command:?}: {error}"));
        let stdout = BufReader::new(child.stdout.take().expect("standard output is a pipe"));
        let mut stderr = child.stderr.take().expect("standard error is a pipe");
        let (sender, output) = channel();
        // Ends with the program, or when the test no longer reads.
        thread::spawn(move || {
            stdout
                .lines()
                .map_while(Result::ok)
                .try_for_each(|line| sender.send(line))
        });
        let errors = thread::spawn(move || {
            let mut text = Vec::new();
            let _ = stderr.read_to_end(&mut text);
            String::from_utf8_lossy(&text).into_owned()
        });
        Load {
            input: child.stdin.take(),
            child,
            output,
            errors: Some(errors),
            name: name.to_owned(),
        }
    }

    /// Waits for a line that contains `part`, and prints the lines before it. If the program ends
    /// or says nothing for [`TOOL_LIMIT`], the test fails with the program's errors.
    #[track_caller]
    pub fn wait_for(&mut self, part: &str) {
        loop {
            match self.output.recv_timeout(TOOL_LIMIT) {
                Ok(line) if line.contains(part) => return,
                Ok(line) => println!("{}: {line}", self.name),
                Err(error) => {
                    // Fails only if the program has ended already.
                    let _ = self.child.kill();
                    let status = self.child.wait().expect("the process ends");
                    let errors = self.errors.take().and_then(|errors| errors.join().ok());
                    panic!(
                        "{}: no {part:?}, {error}, {status}\n{}",
                        self.name,
                        errors.unwrap_or_default()
                    );
                }
            }
        }
    }

    /// Ends a phase that standard input outlasts.
    #[track_caller]
    pub fn end_phase(&mut self) {
        let input = self.input.as_mut().expect("standard input is open");
        // A program that has ended is noticed by the next wait.
        let _ = input.write_all(b"\n").and_then(|()| input.flush());
    }

    /// Ends the load. The program then checks all its keys.
    #[track_caller]
    pub fn finish(mut self) {
        drop(self.input.take());
        self.wait_for(": ok");
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        // Both fail only if the process has ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
