// Lists that the server sorts, filters and cuts into pages. Only the rows on the screen are drawn and asked for, so a list may
// have a hundred thousand.

import { signal } from '@preact/signals';
import type { ComponentChildren } from 'preact';
import { useCallback, useEffect, useLayoutEffect, useMemo, useRef, useState } from 'preact/hooks';
import { get } from '../lib/api';
import { count } from '../lib/format';
import { type Live, useLive } from '../lib/live';
import { isDense, kept } from '../lib/prefs';
import { place, setQuery } from '../lib/router';
import type { Page } from '../lib/types';
import { Menu, tellFailure } from './actions';
import { Icon } from './icon';
import { Check, Failed } from './parts';

export interface Column<T> {
  id: string;
  title: string;
  /** Pixels; the one without takes what is left. */
  width?: number;
  /** The key by which the server sorts. */
  sort?: string;
  isNumber?: boolean;
  /** Hidden until the user wants it. */
  isExtra?: boolean;
  /** Left out where there is little room. */
  isRoomy?: boolean;
  /** Shown on a phone, where the first column is the title of a card. */
  onPhone?: boolean;
  cell: (row: T) => ComponentChildren;
}

interface Props<T> {
  name: string;
  caption: string;
  columns: Column<T>[];
  /** The address of a page of the list, but for its page, size and order. */
  path: string;
  rowKey: (row: T) => string;
  /** What can be done with rows that were ticked. */
  bulk?: (rows: T[], clear: () => void) => ComponentChildren;
  empty: (total: number) => ComponentChildren;
  sort?: { by: string; isReverse: boolean };
  tools?: ComponentChildren;
  noun: string;
}

const PAGE = 100;
/** Rows that can be ticked. */
const SELECTION_MAX = 5_000;
const OVERSCAN = 8;
/** Rows that are there only because the pointer is. */
const GONE = { style: 'gone', title: 'Not in this list any more' };
const MOVED = { style: 'moved', title: 'Gone, or far from here by now: these numbers are old' };

const isPhone = matchMedia('(max-width: 640px)');
const little = matchMedia('(min-width: 641px) and (max-width: 1180px)');
const hasLittleRoom = signal(little.matches);
little.addEventListener('change', () => (hasLittleRoom.value = little.matches));

const order = (sort: string, isReverse: boolean) =>
  sort ? `&sort=${encodeURIComponent(sort)}${isReverse ? '&sort_reverse=true' : ''}` : '';

export function Table<T>(props: Props<T>) {
  const { name, caption, path, rowKey, bulk, columns: all, noun } = props;
  const chosen = useMemo(() => kept<Record<string, boolean>>(`columns.${name}`, {}), [name]);
  const columns = all.filter(
    (column, at) =>
      at === 0 || (chosen.value[column.id] ?? !(column.isExtra || (column.isRoomy && hasLittleRoom.value))),
  );
  const sort = place.value.query.sort ?? props.sort?.by ?? '';
  const isReverse =
    (place.value.query.order ?? (props.sort?.isReverse && !place.value.query.sort ? 'down' : '')) === 'down';

  const rowHeight = isPhone.matches ? 62 : isDense.value ? 30 : 40;
  const body = useRef<HTMLTableSectionElement>(null);
  const [[first, last], setWindow] = useState<[number, number]>([0, 40]);
  const address = useCallback(
    (page: number, size = PAGE) => `${path}&page=${page}&page_size=${size}${order(sort, isReverse)}`,
    [path, sort, isReverse],
  );
  const { rows, total, totalAll, live } = useRows<T>(address, rowKey, first, last);
  const [isHeld, setHeld] = useState(false);
  // Rows of the former list are not held once those of this one are there.
  const isWhole = Object.keys(rows).length === total;
  const shown = useHeld(rows, rowKey, { isHeld, isWhole }, `${address(0)} ${first} ${live.isFormer}`);
  const present = new Set(Object.values(rows).map(rowKey));
  /** Of a longer list, a row that is missed may only have moved to a part that is not known. */
  const fateOf = (row: T | undefined) => (row && !present.has(rowKey(row)) ? (isWhole ? GONE : MOVED) : undefined);
  const length = Math.max(total ?? 0, ...Object.keys(shown).map((index) => Number(index) + 1));
  const selection = useSelection<T>(path, shown, rowKey, address);

  const measure = useCallback(() => {
    const main = document.getElementById('main');
    if (!main || !body.current) return;
    const top = body.current.getBoundingClientRect().top - main.getBoundingClientRect().top;
    const from = Math.max(0, Math.floor(-top / rowHeight) - OVERSCAN);
    const to = Math.ceil((main.clientHeight - top) / rowHeight) + OVERSCAN;
    setWindow((before) => (before[0] === from && before[1] === to ? before : [from, Math.max(from + 1, to)]));
  }, [rowHeight]);
  useLayoutEffect(() => {
    const main = document.getElementById('main');
    measure();
    main?.addEventListener('scroll', measure, { passive: true });
    addEventListener('resize', measure);
    return () => {
      main?.removeEventListener('scroll', measure);
      removeEventListener('resize', measure);
    };
  }, [measure]);
  useRowActions(
    body,
    rowHeight,
    total ?? 0,
    (index) => {
      const row = shown[index];
      if (bulk && row && !live.isFormer) selection.toggle(row, index, false);
    },
    selection.clear,
  );

  const end = Math.min(last, length);
  const visibleRows: [number, T | undefined][] = [];
  for (let index = first; index < end; index += 1) visibleRows.push([index, shown[index]]);
  const span = columns.length + (bulk ? 1 : 0);
  const selected = [...selection.rows.values()];
  const counted = (
    <>
      <span class="muted table-count" role="status">
        {total === undefined
          ? ''
          : total === totalAll
            ? `${count(total)} ${total === 1 ? noun : `${noun}s`}`
            : `${count(total)} of ${count(totalAll)}`}
      </span>
      <ColumnChoice columns={all} chosen={chosen} />
    </>
  );
  return (
    <div class="table-frame">
      <div class="table-tools">
        {props.tools}
        {!bulk && counted}
      </div>
      {bulk && (
        // Always there, each button at its own place: nothing moves under the pointer when a row is ticked.
        <div class="bulk">
          <fieldset disabled={selected.length === 0}>
            <legend class="hidden">What to do with those that are ticked</legend>
            <strong>{selected.length ? `${count(selected.length)} ticked` : 'None ticked'}</strong>
            {bulk(selected, selection.clear)}
            <button type="button" class="quiet" onClick={selection.clear}>
              Clear
            </button>
          </fieldset>
          {selected.length < SELECTION_MAX || selected.length === total ? (
            <button type="button" class="quiet" disabled={selected.length === total} onClick={selection.all}>
              {total !== undefined && total > SELECTION_MAX
                ? `Tick the first ${count(SELECTION_MAX)}`
                : `Tick all ${count(total)}`}
            </button>
          ) : (
            <span class="muted">
              of {count(total)}: no more than {count(SELECTION_MAX)} can be changed at once
            </span>
          )}
          {counted}
        </div>
      )}
      {live.error && (live.error.status !== 400 || live.error.isShortened) && <Failed error={live.error} />}
      <table class={live.isFormer ? 'former' : ''} aria-rowcount={total}>
        <caption class="hidden">{caption}</caption>
        <colgroup>
          {bulk && <col class="tick" />}
          {columns.map((column) => (
            <col key={column.id} style={column.width ? { width: `${column.width}px` } : undefined} />
          ))}
        </colgroup>
        <thead>
          <tr>
            {bulk && (
              <th class="tick">
                <span class="hidden">Ticked</span>
              </th>
            )}
            {columns.map((column) => (
              <Heading key={column.id} column={column} sort={sort} isReverse={isReverse} />
            ))}
          </tr>
        </thead>
        <tbody ref={body} class="opens" onPointerEnter={() => setHeld(true)} onPointerLeave={() => setHeld(false)}>
          {first > 0 && <Space height={first * rowHeight} />}
          {visibleRows.map(([index, row]) => (
            <tr
              key={row ? rowKey(row) : `at ${index}`}
              aria-rowindex={index + 2}
              data-index={index}
              class={fateOf(row)?.style ?? (row && selection.rows.has(rowKey(row)) ? 'ticked' : '')}
              title={fateOf(row)?.title}
              style={{ height: `${rowHeight}px` }}
            >
              {!row && (
                <td colSpan={span} class="muted">
                  …
                </td>
              )}
              {row && bulk && (
                <td class="tick">
                  <input
                    type="checkbox"
                    aria-label={`Tick ${rowKey(row)}`}
                    checked={selection.rows.has(rowKey(row))}
                    disabled={live.isFormer}
                    onClick={(event) => selection.toggle(row, index, event.shiftKey)}
                  />
                </td>
              )}
              {row &&
                columns.map((column, at) => (
                  <td
                    key={column.id}
                    class={`${column.isNumber ? 'number' : ''} ${at === 0 ? 'first' : column.onPhone ? 'on-phone' : 'off-phone'}`}
                    data-title={column.title}
                  >
                    {column.cell(row)}
                  </td>
                ))}
            </tr>
          ))}
          {end < length && <Space height={(length - end) * rowHeight} />}
        </tbody>
      </table>
      {total === 0 && props.empty(totalAll)}
      {total === undefined && !live.error && <p class="loading">Loading…</p>}
    </div>
  );
}

/** Rows that are not drawn, as an empty one of their height. */
const Space = ({ height }: { height: number }) => (
  <tr class="space" style={{ height: `${height}px` }}>
    <td />
  </tr>
);

function Heading<T>({ column, sort, isReverse }: { column: Column<T>; sort: string; isReverse: boolean }) {
  const isSorted = column.sort !== undefined && column.sort === sort;
  const turn = () => {
    // Of numbers the largest are wanted first.
    const isDown = isSorted ? !isReverse : column.isNumber;
    setQuery({ sort: column.sort, order: isDown ? 'down' : 'up' });
  };
  return (
    <th
      class={column.isNumber ? 'number' : ''}
      aria-sort={isSorted ? (isReverse ? 'descending' : 'ascending') : undefined}
    >
      {column.sort === undefined ? (
        column.title
      ) : (
        <button type="button" onClick={turn}>
          {column.title}
          <span class="arrow" aria-hidden="true">
            {isSorted ? (isReverse ? '↓' : '↑') : ''}
          </span>
        </button>
      )}
    </th>
  );
}

function ColumnChoice<T>({ columns, chosen }: { columns: Column<T>[]; chosen: { value: Record<string, boolean> } }) {
  return (
    <Menu label={<Icon name="columns" />} title="Columns and row height" class="right">
      {columns.slice(1).map((column) => (
        <Check
          key={column.id}
          label={column.title}
          checked={chosen.value[column.id] ?? !column.isExtra}
          onChange={(checked) => (chosen.value = { ...chosen.value, [column.id]: checked })}
        />
      ))}
      <hr />
      <Check label="Dense rows" checked={isDense.value} onChange={(checked) => (isDense.value = checked)} />
    </Menu>
  );
}

/** The rows that are known, by their place in the list: those of the two pages that the screen touches. */
function useRows<T>(address: (page: number) => string, rowKey: (row: T) => string, first: number, last: number) {
  const page = Math.floor(first / PAGE) + 1;
  const next = Math.floor(last / PAGE) + 1;
  const total = useRef<{ filtered: number; all: number }>(undefined);
  const isNeeded = (number: number) =>
    number === page || (number === next && (total.current?.filtered ?? 0) > (number - 1) * PAGE);
  // Each page keeps its place, so that scrolling asks for nothing twice.
  const [odd, even] = page % 2 ? [page, page + 1] : [page + 1, page];
  const oddLive = useLive<Page<T> & { page: number }>(isNeeded(odd) ? address(odd) : null);
  const evenLive = useLive<Page<T> & { page: number }>(isNeeded(even) ? address(even) : null);
  const live: Live<unknown> = page % 2 ? oddLive : evenLive;
  const rows: Record<number, T> = {};
  for (const { data, isFormer } of [oddLive, evenLive]) {
    if (!data || (isFormer && !live.isFormer)) continue;
    // The pages are of different moments: a row that has moved may be in both.
    const placed = new Set(Object.values(rows).map(rowKey));
    data.items.forEach((item, at) => {
      if (!placed.has(rowKey(item))) rows[(data.page - 1) * PAGE + at] = item;
    });
  }
  const newest = (page % 2 ? oddLive : evenLive).data ?? oddLive.data ?? evenLive.data;
  if (newest) total.current = { filtered: newest.filtered_count, all: newest.total_count };
  // The list became shorter than where the user is.
  const isBeyond = live.error?.status === 400 && page > 1;
  useEffect(() => {
    if (isBeyond) document.getElementById('main')?.scrollTo(0, 0);
  }, [isBeyond]);
  return { rows, total: total.current?.filtered, totalAll: total.current?.all ?? 0, live };
}

/** While the pointer is over the rows they keep their places; their values go on changing. */
function useHeld<T>(
  rows: Record<number, T>,
  rowKey: (row: T) => string,
  { isHeld, isWhole }: { isHeld: boolean; isWhole: boolean },
  view: string,
): Record<number, T> {
  const before = useRef<{ view: string; rows: Record<number, T> }>({ view: '', rows: {} });
  let shown = rows;
  // Without any there is nothing that could move under the pointer.
  if (isHeld && before.current.view === view && Object.keys(rows).length > 0) {
    const newest = new Map(Object.values(rows).map((row) => [rowKey(row), row]));
    shown = Object.fromEntries(
      Object.entries(before.current.rows).map(([index, row]) => [index, newest.get(rowKey(row)) ?? row]),
    );
    // New places are for new rows: the row that belongs there may be held at another.
    const held = new Set(Object.values(shown).map(rowKey));
    const added = Object.values(rows).filter((row) => !held.has(rowKey(row)));
    for (const index of Object.keys(rows).map(Number)) {
      const row = shown[index] ?? added.shift();
      if (row) shown[index] = row;
    }
    // Those that are gone still have their places.
    if (isWhole) for (const row of added) shown[Object.keys(shown).length] = row;
  }
  before.current = { view, rows: shown };
  return shown;
}

type Address = (page: number, size?: number) => string;

/** The rows from one place to another, both included, in the order that the server has now. */
async function load<T>(address: Address, from: number, last: number): Promise<T[]> {
  const found: T[] = [];
  const size = 500;
  for (let page = Math.floor(from / size); page * size <= last; page += 1) {
    const answer = await get<Page<T>>(address(page + 1, size));
    found.push(...answer.items.slice(Math.max(0, from - page * size), last + 1 - page * size));
    if ((page + 1) * size >= answer.filtered_count) break;
  }
  return found;
}

/** A row that was clicked, and where it was then. */
interface Clicked {
  key: string;
  index: number;
}

/** The rows between two clicks, as they are shown. Only a range that begins pages away is asked for. */
async function between<T>(
  start: Clicked,
  end: Clicked,
  shown: Record<number, T>,
  rowKey: (row: T) => string,
  address: Address,
): Promise<T[]> {
  const known = Object.values(shown);
  const places = [start, end].map(({ key }) => known.findIndex((row) => rowKey(row) === key));
  if (!places.includes(-1)) return known.slice(Math.min(...places), Math.max(...places) + 1);
  const from = Math.min(start.index, end.index);
  const last = Math.min(Math.max(start.index, end.index), from + SELECTION_MAX - 1);
  const found = await load<T>(address, from, last);
  const keys = found.map(rowKey);
  if ([start, end].every(({ key, index }) => index > last || keys[index - from] === key)) return found;
  throw new Error('The order has changed since the first click: no more were ticked');
}

function useSelection<T>(path: string, shown: Record<number, T>, rowKey: (row: T) => string, address: Address) {
  const [rows, setRows] = useState<Map<string, T>>(new Map());
  const anchor = useRef<Clicked>(undefined);
  const clearings = useRef(0);
  const clear = useCallback(() => {
    anchor.current = undefined;
    clearings.current += 1;
    setRows((before) => (before.size ? new Map() : before));
  }, []);
  // In another virtual host, or with another filter, nobody would see what is ticked.
  useLayoutEffect(clear, [clear, path]);
  const add = async (coming: Promise<T[]>) => {
    const begun = clearings.current;
    try {
      const more = (await coming).map((row) => [rowKey(row), row] as const);
      if (begun !== clearings.current) return;
      setRows((before) => new Map([...new Map([...before, ...more])].slice(0, SELECTION_MAX)));
    } catch (error) {
      tellFailure((error as Error).message);
      // The browser has ticked the box that was clicked: it is drawn again as it is.
      setRows((before) => new Map(before));
    }
  };
  return {
    rows,
    clear,
    all: () => add(load<T>(address, 0, SELECTION_MAX - 1)),
    toggle: (row: T, index: number, isRange: boolean) => {
      const start = anchor.current;
      anchor.current = { key: rowKey(row), index };
      if (isRange && start) return void add(between(start, anchor.current, shown, rowKey, address));
      setRows((before) => {
        const next = new Map(before);
        if (!next.delete(rowKey(row)) && next.size < SELECTION_MAX) next.set(rowKey(row), row);
        return next;
      });
    },
  };
}

/** Whether keys that are pressed now are meant for the page. */
export const isForPage = (event: KeyboardEvent): boolean => {
  const target = event.target as HTMLElement;
  return (
    !event.ctrlKey &&
    !event.metaKey &&
    !event.altKey &&
    !document.querySelector('dialog[open]') &&
    !(target.matches('input:not([type=checkbox], [type=radio]), textarea, select') || target.isContentEditable)
  );
};

/** What a row is about: the link or the button in its first cell. */
const OPENER = 'td.first :is(a, button)';

/**
 * Rows that can be opened: with a click anywhere in them, or with keys. j and k go through them, x ticks one, Enter follows its
 * link, Escape ends it.
 */
function useRowActions(
  body: { current: HTMLTableSectionElement | null },
  rowHeight: number,
  total: number,
  tick: (index: number) => void = () => {},
  clear: () => void = () => {},
) {
  const current = useRef({ total, tick, clear });
  current.current = { total, tick, clear };
  // Other effects run after the rows are drawn: a key that came before would be lost.
  useLayoutEffect(() => {
    const click = ({ target }: MouseEvent) => {
      if (!(target instanceof Element) || !body.current?.contains(target)) return;
      // What is in the row has its own clicks, and a text that is being marked is none.
      if (target.closest('a, button, input, label, summary, .tick') || String(getSelection())) return;
      const opener = target.closest('tr')?.querySelector<HTMLElement>(OPENER);
      opener?.focus({ preventScroll: true });
      opener?.click();
    };
    const press = (event: KeyboardEvent) => {
      if (!isForPage(event) || !['j', 'k', 'x', 'Escape'].includes(event.key)) return;
      const row = document.activeElement?.closest<HTMLElement>('tr[data-index]');
      const isOwn = row && body.current?.contains(row);
      // Another list of the page has the keys.
      if (row && !isOwn) return;
      const at = isOwn ? Number(row.dataset.index) : undefined;
      if (event.key === 'Escape') {
        // It has just closed a dialog.
        if (event.defaultPrevented) return;
        if (row) (document.activeElement as HTMLElement).blur();
        return current.current.clear();
      }
      if (event.key === 'x') return at === undefined ? undefined : current.current.tick(at);
      const next =
        at === undefined ? 0 : Math.max(0, Math.min(current.current.total - 1, at + (event.key === 'j' ? 1 : -1)));
      focusRow(body.current, next, rowHeight);
    };
    document.addEventListener('click', click);
    document.addEventListener('keydown', press);
    return () => {
      document.removeEventListener('click', click);
      document.removeEventListener('keydown', press);
    };
  }, [body, rowHeight]);
}

function focusRow(body: HTMLTableSectionElement | null, index: number, rowHeight: number, tries = 5): void {
  const target = body?.querySelector<HTMLElement>(`tr[data-index="${index}"] ${OPENER}`);
  if (target) {
    target.focus({ preventScroll: true });
    target.closest('tr')?.scrollIntoView({ block: 'nearest' });
  } else if (tries > 0 && body) {
    // It is not drawn yet: go there first.
    const main = document.getElementById('main');
    main?.scrollBy(0, body.getBoundingClientRect().top - main.getBoundingClientRect().top + (index - 5) * rowHeight);
    requestAnimationFrame(() => focusRow(body, index, rowHeight, tries - 1));
  }
}

const NO_ROWS = { current: null };

/** A short list that is there as a whole. */
export function List<T>({
  caption,
  columns: all,
  rows,
  rowKey,
  empty,
  opens = false,
}: {
  caption: string;
  columns: Column<T>[];
  rows: T[];
  rowKey: (row: T, at: number) => string;
  empty?: ComponentChildren;
  /** A row is one thing, which its first cell opens: a click anywhere in it does so too, and keys go through the rows. */
  opens?: boolean;
}) {
  const body = useRef<HTMLTableSectionElement>(null);
  useRowActions(opens ? body : NO_ROWS, 0, Math.min(rows.length, LIST_MAX));
  if (rows.length === 0 && empty !== undefined) return <>{empty}</>;
  const columns = all.filter((column) => !(column.isRoomy && hasLittleRoom.value));
  const shown = rows.slice(0, LIST_MAX);
  return (
    <>
      <table class="list">
        <caption class="hidden">{caption}</caption>
        <colgroup>
          {columns.map((column) => (
            <col key={column.id} style={column.width ? { width: `${column.width}px` } : undefined} />
          ))}
        </colgroup>
        <thead>
          <tr>
            {columns.map((column) => (
              <th key={column.id} class={column.isNumber ? 'number' : ''}>
                {column.title}
              </th>
            ))}
          </tr>
        </thead>
        <tbody ref={body} class={opens ? 'opens' : undefined}>
          {shown.map((row, index) => (
            <tr key={rowKey(row, index)} data-index={opens ? index : undefined}>
              {columns.map((column, at) => (
                <td
                  key={column.id}
                  class={`${column.isNumber ? 'number' : ''} ${at === 0 ? 'first' : column.onPhone ? 'on-phone' : 'off-phone'}`}
                  data-title={column.title}
                >
                  {column.cell(row)}
                </td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
      {rows.length > LIST_MAX && (
        <p class="muted">
          The first {count(LIST_MAX)} of {count(rows.length)}.
        </p>
      )}
    </>
  );
}

const LIST_MAX = 500;
