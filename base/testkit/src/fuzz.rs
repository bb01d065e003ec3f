//! A mutation fuzzer for stable Rust that fails on panics, stack overflows, and excessive CPU time or memory.
//!
//! It is not guided by coverage. It looks for costly input by repeating and nesting parts of real seeds. Usage is
//! measured for the whole process, so each target needs its own, as nextest provides.

use std::hash::{BuildHasher, DefaultHasher, Hasher, RandomState};
use std::ops::Range;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;
use std::{env, fs, thread};

use anyhow::{Context, Result, bail, ensure};
use rustix::time::{ClockId, clock_gettime};

/// A quarter of the stack that the threads of servers and agents have.
const STACK_BYTES: usize = 2 << 20;
/// CPU time per target, unless `HANSE_FUZZ_SECONDS` is set.
const DEFAULT_SECONDS: u64 = 10;
/// Interval at which the usage of a running input is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// Syntax and boundary values, separated by spaces.
const TOKENS: &str = ", * - / # ? : . = ! | ( ) [ ] { } {{ }} \" ' \\ % \n \0 é \u{10ffff} &a *a <<: null 0 -1 31 1e999 \
                      1e-999 4294967296 9223372036854775807 -9223372036854775808 18446744073709551615";

/// The limits of one input, in an unoptimized build.
#[derive(Clone, Copy, Debug)]
pub struct Fuzzer {
    /// Size in bytes, which the parser's caller enforces.
    pub input_bytes: usize,
    /// CPU time in milliseconds.
    pub cpu_millis: u64,
    /// Growth of the resident memory, in MiB.
    pub memory_mib: u64,
}

impl Fuzzer {
    /// For a single field.
    pub const FIELD: Self = Self {
        input_bytes: 4 << 10,
        cpu_millis: 50,
        memory_mib: 16,
    };
    /// For a document or a request body.
    pub const DOCUMENT: Self = Self {
        input_bytes: 1 << 20,
        cpu_millis: 4000,
        memory_mib: 256,
    };

    /// Calls `parse` with `seeds` and their mutations. It returns true for accepted input, which some seed must be.
    ///
    /// Each input is first written to `target/fuzz/`. One that fails stays there, and the next run starts with it.
    ///
    /// # Panics
    ///
    /// Panics if an input fails.
    pub fn bytes(self, seeds: &[impl AsRef<[u8]>], parse: impl Fn(&[u8]) -> bool + Send + 'static) {
        if let Err(error) = self.run(seeds.iter().map(AsRef::as_ref).collect(), Box::new(parse)) {
            panic!("{error:#}");
        }
    }

    /// Like [`Self::bytes`], for a parser of text.
    pub fn text(self, seeds: &[impl AsRef<[u8]>], parse: impl Fn(&str) -> bool + Send + 'static) {
        self.bytes(seeds, move |input| parse(&String::from_utf8_lossy(input)));
    }

    fn run(self, seeds: Vec<&[u8]>, parse: Parser) -> Result<()> {
        let directory = crate::repo_path("target/fuzz");
        fs::create_dir_all(&directory)?;
        let file = directory.join(thread::current().name().context("name the test")?.replace("::", "-"));
        eprintln!("a failing input stays in {}", file.display());

        let (inputs, received) = mpsc::channel::<Vec<u8>>();
        let (finished, results) = mpsc::channel();
        let worker = move || received.iter().try_for_each(|input| finished.send(parse(&input)));
        thread::Builder::new().stack_size(STACK_BYTES).spawn(worker)?;

        let baseline = peak_mib()?;
        let mut count = 0;
        let mut slowest = Duration::ZERO;
        let mut attempt = |input: Vec<u8>| {
            fs::write(&file, &input)?;
            let start = cpu_time();
            inputs.send(input)?;
            let accepted = self.supervise(&results, start, baseline);
            count += 1;
            slowest = slowest.max(cpu_time() - start);
            accepted
        };

        if file.exists() {
            attempt(fs::read(&file)?)?;
        }
        let accepted: Result<Vec<bool>> = seeds.iter().map(|seed| attempt(seed.to_vec())).collect();
        ensure!(accepted?.contains(&true), "the parser accepts no seed");

        let seconds = env::var("HANSE_FUZZ_SECONDS").map_or(Ok(DEFAULT_SECONDS), |text| text.parse())?;
        let mut mutator = Mutator {
            seeds,
            max_bytes: self.input_bytes,
            state: RandomState::new().build_hasher(),
        };
        let end = cpu_time() + Duration::from_secs(seconds);
        while cpu_time() < end {
            attempt(mutator.generate())?;
        }

        eprintln!(
            "{count} inputs, at most {slowest:.0?} and {} MiB",
            peak_mib()?.saturating_sub(baseline)
        );
        Ok(fs::remove_file(&file)?)
    }

    /// Waits for the result of one input, and fails as soon as it exceeds a limit.
    fn supervise(self, results: &Receiver<bool>, start: Duration, baseline: u64) -> Result<bool> {
        loop {
            let result = results.recv_timeout(CHECK_INTERVAL);
            let time = cpu_time() - start;
            let memory = peak_mib()?.saturating_sub(baseline);
            let is_within = time <= Duration::from_millis(self.cpu_millis) && memory <= self.memory_mib;
            ensure!(
                is_within,
                "an input has used {time:.0?} and {memory} MiB, and exceeds {self:?}"
            );
            match result {
                Ok(accepted) => return Ok(accepted),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => bail!("the parser panicked"),
            }
        }
    }
}

type Parser = Box<dyn Fn(&[u8]) -> bool + Send>;

fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default()
}

fn peak_mib() -> Result<u64> {
    let status = fs::read_to_string("/proc/self/status")?;
    let kibibytes = status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1);
    Ok(kibibytes.context("find the peak memory")?.parse::<u64>()? >> 10)
}

struct Mutator<'a> {
    seeds: Vec<&'a [u8]>,
    max_bytes: usize,
    state: DefaultHasher,
}

impl<'a> Mutator<'a> {
    fn below(&mut self, bound: usize) -> usize {
        self.state.write_u8(0);
        self.state.finish() as usize % bound.max(1)
    }

    fn seed(&mut self) -> &'a [u8] {
        let index = self.below(self.seeds.len());
        self.seeds[index]
    }

    /// Returns a few bytes, words or lines of `input`.
    fn range(&mut self, input: &[u8]) -> Range<usize> {
        let at = self.below(input.len() + 1);
        let unit = self.below(4);
        let is_boundary = |at: &usize| match unit {
            0 => true,
            1 => input[at - 1] == b'\n',
            _ => !input[at - 1].is_ascii_alphanumeric() || !input.get(*at).is_some_and(u8::is_ascii_alphanumeric),
        };

        let start = (1..=at).rev().find(is_boundary).unwrap_or(0);
        let most = 1 << self.below(5);
        let end = (start + 1..=input.len()).filter(is_boundary).nth(self.below(most));
        start..end.unwrap_or(input.len())
    }

    fn generate(&mut self) -> Vec<u8> {
        let mut input = self.seed().to_vec();
        for _ in 0..=self.below(3) {
            let range = self.range(&input);
            let replacement = self.mutate(&input[range.clone()], self.max_bytes.saturating_sub(input.len()));
            input = [&input[..range.start], &replacement, &input[range.end..]].concat();
        }
        input.truncate(self.max_bytes);
        input
    }

    /// Returns a replacement for `part` that is longer by about `growth` bytes at most.
    fn mutate(&mut self, part: &[u8], growth: usize) -> Vec<u8> {
        let times = (growth / part.len().max(1)).min(2 << self.below(18));
        let (head, tail) = part.split_at(self.below(part.len() + 1));
        let token = TOKENS
            .split(' ')
            .nth(self.below(TOKENS.split(' ').count()))
            .unwrap_or_default()
            .as_bytes();

        match self.below(10) {
            0 => Vec::new(),
            1 => [head, &[self.below(256) as u8], tail.get(1..).unwrap_or_default()].concat(),
            2 | 3 => token.to_vec(),
            4 => [head, token, tail].concat(),
            5 => part.repeat(times),
            // Numbered copies are distinct keys and names.
            6 => Vec::from_iter((0..times / 2).map(|n| [head, n.to_string().as_bytes(), tail].concat())).concat(),
            7 => {
                let (inner, closing) = tail.split_at(self.below(tail.len() + 1));
                [head.repeat(times).as_slice(), inner, &closing.repeat(times)].concat()
            }
            _ => {
                let seed = self.seed();
                seed[self.range(seed)].to_vec()
            }
        }
    }
}
