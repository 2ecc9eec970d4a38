//! Measures the machine's own overhead at the time of the run.
//!
//! If the host of a virtual machine reclaims free memory, the first access to each page is slow. This mostly affects the page
//! cache. When the first access takes seconds per GiB, it dominates the cost of producing, also for the floor.

use std::time::Instant;

const PAGE_BYTES: usize = 4096;
const TOUCHED_BYTES: usize = 1 << 30;
/// The position of `steal` in a line of `/proc/stat`. The guest times after it are already part of `user` and `nice`.
const STEAL_FIELD: usize = 7;

/// The clock ticks of all cores since boot, including idle time.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CpuTicks {
    total: u64,
    stolen: u64,
}

impl CpuTicks {
    pub(crate) fn now() -> Option<Self> {
        Self::parse(&std::fs::read_to_string("/proc/stat").ok()?)
    }

    fn parse(stat: &str) -> Option<Self> {
        let fields = stat.lines().next()?.split_whitespace().skip(1).take(STEAL_FIELD + 1);
        let ticks = fields.map(|field| field.parse::<u64>().ok()).collect::<Option<Vec<u64>>>()?;
        Some(Self { total: ticks.iter().sum(), stolen: *ticks.get(STEAL_FIELD)? })
    }

    fn stolen_percent_since(self, start: Self) -> Option<f64> {
        let total = self.total.checked_sub(start.total).filter(|ticks| *ticks > 0)?;
        Some(100.0 * self.stolen.checked_sub(start.stolen)? as f64 / total as f64)
    }
}

/// Returns a one-line description of the cores, the processor, the memory speed and the CPU time stolen since `start`.
pub(crate) fn describe(start: Option<CpuTicks>) -> String {
    let stolen = start.and_then(|start| CpuTicks::now()?.stolen_percent_since(start));
    let stolen = stolen.map_or_else(|| "an unknown share".to_owned(), |percent| format!("{percent:.1} %"));
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let information = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = information.lines().find_map(|line| line.strip_prefix("model name\t: ")).unwrap_or("unknown");
    let [first, again] = touch_memory();
    format!(
        "{cores} cores, {model}; touching 1 GiB takes {first:.2} s at first, then {again:.2} s; \
         the hypervisor stole {stolen} of the CPU time during the run"
    )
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stolen_share_covers_only_the_run_and_counts_guest_time_once() {
        let start = CpuTicks::parse("cpu  100 0 0 100 0 0 0 500 0 0\ncpu0 1 2 3").unwrap();
        let end = CpuTicks::parse("cpu  200 0 10 140 0 0 0 550 70 0\n").unwrap();
        assert_eq!(end.stolen_percent_since(start), Some(25.0));
        assert_eq!(start.stolen_percent_since(start), None);
        assert!(CpuTicks::parse("cpu  1 2 3 4").is_none());
    }
}
