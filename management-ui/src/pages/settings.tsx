// The configuration that is in force, each value with where it comes from.

import { type Action, at } from '../lib/api';
import { plural, visible } from '../lib/format';
import { groupBy } from '../lib/group';
import { useLive } from '../lib/live';
import { place, setQuery } from '../lib/router';
import { may } from '../lib/session';
import { ActionForm, NotAllowed, tell } from '../ui/actions';
import { Box, Check, Empty, Part } from '../ui/parts';
import { List } from '../ui/table';
import { useChosenNode } from './cluster';

interface Value {
  value: string;
  origin: string;
}

interface Reloaded {
  changed: string[];
  needs_restart: string[];
  unusable?: string[];
}

export function SettingsPage() {
  const isAllowed = may.administrate.value;
  const { node, choice } = useChosenNode();
  const query = node ? at`?node=${node}` : '';
  const live = useLive<Record<string, Value>>(isAllowed ? `warren/environment${query}` : null);
  const reload: Action = {
    what: 'Reading the configuration again',
    method: 'POST',
    path: `warren/configuration/reload${query}`,
    cli: [node ? ['-n', node, 'reload'] : ['reload']],
  };
  return (
    <>
      <header class="page-head">
        <div>
          <h1>Settings</h1>
          <p class="muted">
            What the broker runs with. It is changed in the configuration file, by flags and in the environment.
          </p>
        </div>
        {isAllowed && choice}
        {isAllowed && (
          <ActionForm
            action={reload}
            verb="Reload the file"
            after={(answer) => {
              const { changed, needs_restart, unusable } = answer as Reloaded;
              const restart = needs_restart.length ? `; ${needs_restart.join(', ')} need a restart` : '';
              const kept = unusable ? `; the certificates in use stay: ${unusable.join('; ')}` : '';
              tell(`${changed.length ? `Changed ${changed.join(', ')}` : 'Nothing has changed'}${restart}${kept}`);
            }}
          >
            <span class="hidden">Keys that can change do so at once.</span>
          </ActionForm>
        )}
      </header>
      {isAllowed ? (
        <Part live={live}>{(values) => <Values values={values} />}</Part>
      ) : (
        <NotAllowed needs="administrator" />
      )}
    </>
  );
}

function Values({ values }: { values: Record<string, Value> }) {
  const { find = '', set } = place.value.query;
  const all = Object.entries(values);
  const shown = all.filter(
    ([key, { value, origin }]) =>
      (!set || origin !== 'default') && `${key} ${value}`.toLowerCase().includes(find.toLowerCase()),
  );
  const sections = groupBy(shown, ([key]) => key.split('.')[0] ?? '');
  return (
    <>
      <div class="table-tools">
        <div class="filter">
          <input
            type="search"
            aria-label="Filter settings"
            placeholder="Part of a key or a value"
            value={find}
            onInput={(event) => setQuery({ find: event.currentTarget.value })}
          />
        </div>
        <Check
          label="Only changed ones"
          checked={set === 'yes'}
          onChange={(checked) => setQuery({ set: checked ? 'yes' : undefined })}
        />
        <span class="muted table-count">
          {shown.length} of {plural(all.length, 'key')}
        </span>
      </div>
      {[...sections].map(([section, entries]) => (
        <Box key={section} title={section} flush>
          <List
            caption={`Settings of ${section}`}
            rows={entries}
            rowKey={([key]) => key}
            columns={[
              { id: 'key', title: 'Key', cell: ([key]) => <code class="name">{visible(key)}</code> },
              {
                id: 'value',
                title: 'Value',
                onPhone: true,
                cell: ([, { value }]) => (
                  <code class="name" title={visible(value)}>
                    {visible(value)}
                  </code>
                ),
              },
              {
                id: 'origin',
                title: 'From',
                width: 260,
                onPhone: true,
                cell: ([, { origin }]) =>
                  origin === 'default' ? <span class="muted">default</span> : <b>{visible(origin)}</b>,
              },
            ]}
          />
        </Box>
      ))}
      {shown.length === 0 && <Empty title="No key matches" />}
    </>
  );
}
