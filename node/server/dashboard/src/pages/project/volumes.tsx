// The volumes and host paths of a project, with their sizes, copies and backups.

import { usePoll } from "../../api/poll";
import type { Project, ProjectData } from "../../api/project-types";
import { useHasRole } from "../../api/session";
import type { Page, Volume } from "../../api/types";
import { Loaded } from "../../components/feedback";
import { Table } from "../../components/table";
import * as format from "../../format";
import { url } from "../../router";
import { RestoreAction } from "../backup-actions";
import { CopyState, SIZES_POLL_MS } from "../volumes";

function Size({ volume }: { volume: Volume }) {
  const path = url(["volumes", `${volume.namespace}/${volume.name}`]);
  const { data, error } = usePoll<Volume>(path, SIZES_POLL_MS);
  if (!data && !error) return <span class="muted">measuring…</span>;
  const sizes = (error ? [] : (data?.copies ?? [])).flatMap((copy) => copy.bytes ?? []);
  return sizes.length > 0 ? format.bytes(Math.max(...sizes)) : "unknown";
}

function Copies({ volume: { copies, replaced_by } }: { volume: Volume }) {
  if (replaced_by) return `part of ${replaced_by}`;
  return copies.map((copy) => (
    <div class="copy" key={`${copy.node}/${copy.id}`}>
      {copy.node} <CopyState copy={copy} />
    </div>
  ));
}

export function VolumesTab({ project }: { project: Project }) {
  const { namespace, status } = project;
  const isAdmin = useHasRole("admin");
  const volumes = usePoll<Page<Volume>>("/volumes");
  const volumeOf = ({ name }: ProjectData) =>
    volumes.data?.items.find((volume) => volume.namespace === namespace && volume.name === name);
  const restore = (data: ProjectData) => {
    const volume = volumeOf(data);
    const name = volume ? format.qualifiedName(volume) : data.name;
    return data.backup && <RestoreAction label="Restore" volume={name} />;
  };
  return (
    <Loaded resource={volumes}>
      {() => (
        <Table
          label="Volumes"
          rows={status.data ?? []}
          rowKey={({ name }) => name}
          empty="The project writes no volumes or host paths."
          columns={{
            Name: ({ name }) => <div class="wrap">{name}</div>,
            Size: (data) => {
              const volume = volumeOf(data);
              return volume ? <Size volume={volume} /> : "not measured";
            },
            Copies: (data) => {
              const volume = volumeOf(data);
              return volume ? <Copies volume={volume} /> : "a path of its node";
            },
            "Last good backup": ({ backup }) => (backup ? format.dateAndAge(backup) : "none"),
            ...(isAdmin && status.data?.some(({ backup }) => backup) && { Action: restore }),
          }}
        />
      )}
    </Loaded>
  );
}
