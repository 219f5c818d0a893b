// CPU and memory charts. The agent keeps no history, so sampling starts when the tab opens.

import { useEffect, useState } from "preact/hooks";
import { get } from "../../api/client";
import { POLL_MS, sleep, visible } from "../../api/poll";
import type { Job, Usage } from "../../api/types";
import { Chart, type Series } from "../../components/chart";
import { Empty, Loaded } from "../../components/feedback";
import { slotName } from "../../components/task-table";
import * as format from "../../format";
import { url } from "../../router";
import { useStore } from "../../store";
import { TaskPicker, useSelectedTask, useTaskChoices } from "./task-picker";

const SERIES_MAX = 6;
const HISTORY_MS = 300_000;

type Sample = Usage & { time: number };

/** Samples each slot on its own, so that an unreachable node delays no other. */
function useSamples(job: string, slots: string[]): Record<string, Sample[]> {
  const [samples, setSamples] = useState<Record<string, Sample[]>>({});
  const isVisible = useStore(visible);
  const slotList = slots.join(" ");
  useEffect(() => {
    if (!isVisible || !slotList) return;
    const controller = new AbortController();
    const { signal } = controller;
    async function watch(slot: string) {
      while (!signal.aborted) {
        // A task that has just ended or moved has no statistics.
        const path = url(["tasks", `${job}.${slot}`, "stats"]);
        const usage = await get<Usage>(path, signal).catch(() => undefined);
        const time = Date.now();
        setSamples((all) => {
          const recent = (all[slot] ?? []).filter((it) => time - it.time < HISTORY_MS);
          return { ...all, [slot]: usage ? [...recent, { ...usage, time }] : recent };
        });
        await sleep(POLL_MS, signal);
      }
    }
    for (const slot of slotList.split(" ")) void watch(slot);
    return () => controller.abort();
  }, [job, slotList, isVisible]);
  return samples;
}

/** In thousandths of a core. A restart resets the counter, which yields no point. */
function cpuPoints(samples: Sample[]): Series["points"] {
  return samples.flatMap(({ time, cpu_ns }, index) => {
    const previous = samples[index - 1];
    if (cpu_ns === null || previous?.cpu_ns == null) return [];
    if (cpu_ns < previous.cpu_ns || time <= previous.time) return [];
    return { time, value: (cpu_ns - previous.cpu_ns) / (time - previous.time) / 1000 };
  });
}

function memoryPoints(samples: Sample[]): Series["points"] {
  return samples.flatMap(({ time, memory_bytes: value }) =>
    value === null ? [] : { time, value },
  );
}

export function UsageTab({ job }: { job: Job }) {
  const choices = useTaskChoices(job, "active");
  const selected = useSelectedTask();
  const running = choices.data?.items.filter((task) => task.state === "running") ?? [];
  const names = new Map(running.map((task) => [slotName(task), task.task]));
  const slots = selected ? [selected] : [...names.keys()].slice(0, SERIES_MAX);
  const samples = useSamples(job.id, slots);
  const series = (points: (samples: Sample[]) => Series["points"]) =>
    slots.map((slot) => ({ name: names.get(slot) ?? slot, points: points(samples[slot] ?? []) }));
  const none = names.size > SERIES_MAX ? `First ${SERIES_MAX} tasks` : "All tasks";
  return (
    <Loaded resource={choices}>
      {() =>
        slots.length === 0 ? (
          <Empty>No task is running.</Empty>
        ) : (
          <>
            <div class="toolbar">
              <TaskPicker tasks={running} selected={selected} none={none} />
            </div>
            <div class="cards wide">
              <Chart title="CPU (cores)" series={series(cpuPoints)} unit={10} show={format.cores} />
              <Chart
                title="Memory"
                series={series(memoryPoints)}
                unit={2 ** 20}
                show={format.bytes}
              />
            </div>
          </>
        )
      }
    </Loaded>
  );
}
