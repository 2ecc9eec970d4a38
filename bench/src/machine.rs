//! Measures the machine's own overhead at the time of the run.
//!
//! If the host of a virtual machine reclaims free memory, the first access to each page is slow. This mostly affects the page
//! cache. When the first access takes seconds per GiB, it dominates the cost of producing, also for the floor.

use std::time::Instant;

const PAGE_BYTES: usize = 4096;
const TOUCHED_BYTES: usize = 1 << 30;

/// Returns a one-line description of the cores, the processor and the memory speed.
pub(crate) fn describe() -> String {
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let information = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = information.lines().find_map(|line| line.strip_prefix("model name\t: ")).unwrap_or("unknown");
    let [first, again] = touch_memory();
    format!("{cores} cores, {model}; touching 1 GiB takes {first:.2} s at first, then {again:.2} s")
}

/// Returns the seconds needed to write to every page of new memory, for the first and the second pass.
fn touch_memory() -> [f64; 2] {
    let mut memory = vec![0_u8; TOUCHED_BYTES];
    [1, 2].map(|mark| {
        let started = Instant::now();
        memory.iter_mut().step_by(PAGE_BYTES).for_each(|byte| *byte = mark);
        std::hint::black_box(&mut memory);
        started.elapsed().as_secs_f64()
    })
}
