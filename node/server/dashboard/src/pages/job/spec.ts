// Reads a job's stored specification.

import type { JobSpec, PublishedPorts, TaskSpec } from "../../api/types";

export function tasksOf(spec?: JobSpec): TaskSpec[] {
  return spec?.groups.flatMap((group) => group.tasks) ?? [];
}

export function imagesOf(spec?: JobSpec): string[] {
  const roots = tasksOf(spec).map((task) => task.run.container?.root);
  return [...new Set(roots.flatMap((root) => root?.image?.name ?? root?.path ?? []))];
}

export function portsOf(spec?: JobSpec): string[] {
  return tasksOf(spec).flatMap(({ run: { container } }) =>
    describePorts({ ...container?.networking, ports: container?.ports }),
  );
}

export function describePorts({ ports = [], ingress = [], routes = [] }: PublishedPorts): string[] {
  const suffix = (udp: boolean) => (udp ? "/udp" : "");
  return [
    ...ingress.map((port) => `${port.published} → ${port.target}${suffix(port.udp)} (ingress)`),
    ...ports.map(
      (port) => `${port.host || "dynamic"} → ${port.container}${suffix(port.udp)} (host)`,
    ),
    ...routes.map((route) => `${route.host}${route.path} → ${route.port} (route)`),
  ];
}

function volumesOf(spec?: JobSpec) {
  const mounts = tasksOf(spec).flatMap((task) => task.run.container?.mounts ?? []);
  return mounts.flatMap((mount) => mount.volume ?? []);
}

export function namedVolumesOf(spec?: JobSpec): string[] {
  return [...new Set(volumesOf(spec).flatMap((volume) => volume.name || []))];
}

/** Describes the volumes that are deleted with the job. */
export function anonymousVolumesOf(spec: JobSpec): string[] {
  const targets = volumesOf(spec).flatMap((volume) => (volume.name ? [] : volume.target));
  const hasImageVolumes = tasksOf(spec).some((task) => task.has_image_volumes);
  return hasImageVolumes ? [...targets, "those that its image declares"] : targets;
}

/** The named volumes and host paths that its replicas write, and so share. */
export function writtenDataOf(spec?: JobSpec): string[] {
  const mounts = tasksOf(spec).flatMap((task) => task.run.container?.mounts ?? []);
  const written = mounts.flatMap(({ volume, bind }) =>
    (volume ?? bind)?.read_only ? [] : volume?.name || bind?.source || [],
  );
  return [...new Set(written)];
}
