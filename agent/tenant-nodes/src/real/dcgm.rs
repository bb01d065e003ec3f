//! Reduces the metrics of NVIDIA's DCGM exporter to one sample. The tenant controls every byte of them.
//!
//! Crates such as `prometheus-parse` copy every series and its labels, whereas this parser allocates only per device.

use hanse_api::nodes::capacity::{GpuSample, MAX_GPU_MEMORY_MIB};
use hanse_api::prometheus_text::read_series;
use std::collections::BTreeMap;

/// Utilization of a whole GPU in percent. For a MIG instance, it is absent or always 0.
const UTILIZATION: &str = "DCGM_FI_DEV_GPU_UTIL";
/// Utilization from 0 to 1. Older GPUs lack it.
const ENGINE_ACTIVE: &str = "DCGM_FI_PROF_GR_ENGINE_ACTIVE";
/// Used memory in MiB.
const MEMORY: &str = "DCGM_FI_DEV_FB_USED";
/// Maximum number of GPUs and MIG instances of one node. Metrics with more are rejected.
const MAX_DEVICES: usize = 512;
/// Number of compute slices of a GPU with MIG.
const SLICES: u8 = 7;
/// The utilization in percent from which a device is busy.
const BUSY_PERCENT: f64 = 1.0;

/// A whole GPU or a MIG instance.
#[derive(Default)]
struct Device {
    slices: u8,
    percent: Option<f64>,
    memory: Option<f64>,
}

/// One line of the Prometheus text format.
struct Series<'a> {
    name: &'a str,
    gpu: u16,
    instance: Option<u16>,
    slices: u8,
    value: f64,
}

fn series(line: &str) -> Option<Series<'_>> {
    let (name, rest) = line.split_once('{')?;
    if ![UTILIZATION, ENGINE_ACTIVE, MEMORY].contains(&name) {
        return None;
    }

    let mut gpu = None;
    let mut instance = None;
    let mut slices = SLICES;
    let value = read_series(rest, |key, value| {
        match key {
            _ if value.is_empty() => {}
            "gpu" => gpu = value.parse().ok(),
            "GPU_I_ID" => instance = Some(value.parse().ok()?),
            "GPU_I_PROFILE" => {
                let (count, _memory) = value.split_once("g.")?;
                slices = count.parse().ok()?;
            }
            _ => {}
        }
        Some(())
    })?;

    Some(Series {
        name,
        gpu: gpu?,
        instance,
        slices,
        value,
    })
}

/// Returns the devices by the index of their GPU and the ID of their MIG instance.
fn devices(text: &str) -> Option<BTreeMap<(u16, Option<u16>), Device>> {
    let mut devices = BTreeMap::<_, Device>::new();
    for series in text.lines().filter_map(series) {
        let device = devices.entry((series.gpu, series.instance)).or_default();
        device.slices = series.slices;
        let (field, value, max) = match series.name {
            MEMORY => (&mut device.memory, series.value, f64::from(MAX_GPU_MEMORY_MIB)),
            ENGINE_ACTIVE => (&mut device.percent, series.value * 100.0, 100.0),
            _ => (&mut device.percent, series.value, 100.0),
        };
        // DCGM marks a missing value with a huge number.
        if (0.0..=max).contains(&value) && (series.name != UTILIZATION || series.instance.is_none()) {
            // A shared GPU has a series for each of its pods.
            *field = Some(field.map_or(value, |other| other.max(value)));
        }
        if devices.len() > MAX_DEVICES {
            return None;
        }
    }
    Some(devices)
}

/// Returns the sample of a node, or `None` if the utilization of none of its GPUs is known.
pub(super) fn sample(text: &str) -> Option<GpuSample> {
    let devices = Vec::from_iter(devices(text)?);

    let mut sample = GpuSample::default();
    let mut percent = 0.0;
    for gpu in devices.chunk_by(|((a, _), _), ((b, _), _)| a == b) {
        // The series of a whole GPU would count its MIG instances twice.
        let parts = gpu
            .iter()
            .filter(|((_, instance), _)| instance.is_some() || gpu.len() == 1);
        let parts = Vec::from_iter(parts.map(|(_, device)| device));

        let is_busy = parts.iter().any(|part| part.percent >= Some(BUSY_PERCENT));
        if !is_busy && parts.iter().any(|part| part.percent.is_none()) {
            continue;
        }

        sample.gpus += 1;
        if is_busy {
            sample.busy += 1;
        }

        let weighted = parts
            .iter()
            .filter_map(|part| Some(part.percent? * f64::from(part.slices)));
        percent += (weighted.sum::<f64>() / f64::from(SLICES)).min(100.0);
        for memory in parts.iter().filter_map(|part| part.memory) {
            *sample.memory_mib.get_or_insert(0) += memory as u64;
        }
    }

    sample.percent = (percent / f64::from(sample.gpus.max(1))).round() as u32;
    (sample.gpus > 0).then_some(sample)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_physical_gpu_counts_once_and_only_with_a_valid_value() {
        let many = Vec::from_iter((0..=MAX_DEVICES).map(|index| format!("UTIL{{gpu='{index}'}} 1"))).join(";");
        for (text, expected) in [
            (
                "# HELP UTIL;UTIL{gpu='0'} 90 17;UTIL{gpu='1',} 0;MEM{gpu='1'} 1e3",
                Some((2, 1, 45, Some(1000))),
            ),
            // Time slicing, and a second source that is stuck at 0.
            (
                "UTIL{gpu='0',pod='a'} 60;UTIL{gpu='0',pod='b'} 60;ENGINE{gpu='0'} 0",
                Some((1, 1, 60, None)),
            ),
            (
                r"UTIL{a='é\',gpu=\'1\'} 9\\', gpu='0',GPU_I_ID=''} 0",
                Some((1, 0, 0, None)),
            ),
            (
                "ENGINE{MIG='1'} 0.7;ENGINE{MIG='2'} 0;MEM{MIG='1'} 5;MEM{gpu='0'} 5",
                Some((1, 1, 30, Some(5))),
            ),
            ("UTIL{MIG='1'} 0", None),
            ("ENGINE{MIG='1'} 0;MEM{MIG='2'} 5", None),
            (
                "UTIL{gpu='0'} NaN;UTIL{gpu='1'} -1;UTIL{gpu='2'} +Inf;UTIL{gpu='3'} 2147483632",
                None,
            ),
            ("UTIL{gpu='0'} 5;MEM{gpu='0'} 1e30", Some((1, 1, 5, None))),
            (
                "<html>;UTIL 5;UTIL{} 5;UTIL{gpu='0;UTIL{gpu='0'};UTIL_X{gpu='0'} 5",
                None,
            ),
            (many.as_str(), None),
        ] {
            let names = [("UTIL", UTILIZATION), ("ENGINE", ENGINE_ACTIVE), ("MEM", MEMORY)];
            let syntax = [
                ("MIG", "gpu='0',GPU_I_PROFILE='3g.40gb',GPU_I_ID"),
                ("'", "\""),
                (";", "\n"),
            ];
            let text = names
                .into_iter()
                .chain(syntax)
                .fold(text.to_owned(), |text, (a, b)| text.replace(a, b));
            assert_eq!(
                sample(&text).map(|s| (s.gpus, s.busy, s.percent, s.memory_mib)),
                expected,
                "{text}"
            );
        }
    }
}
